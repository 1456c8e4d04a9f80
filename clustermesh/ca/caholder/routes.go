package caholder

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/castore"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity/pki"
	"causeway/observe/api"
)

// Routes is the part of the local API that needs the CA key. A Holder serves it,
// and so does an agent with shared credentials.
type Routes struct {
	Peering interface {
		CreateToken(ctx context.Context, o tokens.Options) (tokens.Token, error)
		Tokens(ctx context.Context) ([]tokens.Record, error)
		DeleteToken(ctx context.Context, id string) error
		Connect(ctx context.Context, token string, o peering.ConnectOptions, report func(peering.Event)) error
		Disconnect(ctx context.Context, name string, force bool) (peering.Disconnected, error)
		Authority(ctx context.Context) (*pki.Authority, error)
	}
	Store interface {
		Backup(ctx context.Context) (api.Backup, error)
		Restore(ctx context.Context, from api.Backup, overwrite bool) (api.Restored, error)
	}
	SetPath   SetPathFunc
	SetRelay  func(ctx context.Context, name string, allow bool) error
	EditScope EditScopeFunc
	Access    Access
	// Problems returns the reasons why the cluster cannot connect to another now.
	Problems func() []string
	Now      func() time.Time
	// Elsewhere, if set, rejects every request. It names the process to ask instead.
	Elsewhere string

	outlivesAgents bool
}

// Handle registers the routes.
func (s Routes) Handle(mux *http.ServeMux) {
	for pattern, handle := range map[string]http.HandlerFunc{
		"GET " + api.PathTokens:                                  s.tokens,
		"POST " + api.PathTokens:                                 s.createToken,
		"DELETE " + api.PathTokens + "/{id}":                     s.deleteToken,
		"POST " + api.PathConnect:                                s.connect,
		"DELETE " + api.PathPeers + "/{name}":                    s.disconnect,
		"POST " + api.PathBackup:                                 s.backup,
		"POST " + api.PathRestore:                                s.restore,
		"POST " + api.PathPeers + "/{name}" + api.PathSetPath:    s.setPath,
		"POST " + api.PathPeers + "/{name}" + api.PathRelay:      s.setRelay,
		"POST " + api.PathPeers + "/{name}" + api.PathSetScope:   s.setScope,
		"POST " + api.PathPeers + "/{name}" + api.PathAwaitNodes: s.awaitNodes,
		"POST " + api.PathPeers + "/{name}" + api.PathForgetPeer: s.forgetPeer,
		"POST " + api.PathPeers + "/{name}" + api.PathPeerLabels: s.setLabels,
		"POST " + api.PathPeers + "/{name}" + api.PathPodIPs:     s.setPodIPs,
		"POST " + api.PathXDSCert: func(w http.ResponseWriter, r *http.Request) {
			s.clientCertificate(w, r, pki.UserXDS)
		},
		"POST " + api.PathHubbleCert: func(w http.ResponseWriter, r *http.Request) {
			s.clientCertificate(w, r, pki.UserHubble)
		},
	} {
		if s.Elsewhere != "" {
			handle = s.reject
		}
		mux.Handle(pattern, handle)
	}
}

func (s Routes) reject(w http.ResponseWriter, _ *http.Request) {
	api.Answer(w, nil, api.Forbidden("%s: %s", castore.ErrNoCAKey, s.Elsewhere))
}

// APICheck converts a check for the local API.
func APICheck(c peercheck.Check) *api.Check {
	return &api.Check{
		Name: c.Name, From: c.From, To: c.To, Target: c.Target, Outcome: string(c.Outcome), Detail: c.Detail,
		Cause: c.Cause, Took: api.Milliseconds(c.Took),
	}
}

func (s Routes) createToken(w http.ResponseWriter, r *http.Request) {
	var req api.TokenRequest
	if err := api.Decode(r, &req); err != nil {
		api.Answer(w, nil, err)
		return
	}
	options := tokens.Options{
		TTL: time.Duration(req.TTL) * time.Second, Isolated: !bool(req.Introduce), Via: req.Via, Scope: req.Scope,
		Widen: req.Widen,
	}
	var notes []string
	token, err := s.Peering.CreateToken(r.Context(), options)
	if err == nil && s.Access != nil {
		notes, err = s.Access.TokenNotes(r.Context(), options)
	}
	if err != nil {
		api.Answer(w, nil, err)
		return
	}
	api.Answer(w, api.Token{
		Text: token.String(), ID: token.ID, Expires: token.Expires, Cluster: token.Cluster, Endpoints: token.Endpoints,
		Transit: token.Transit, DialOnly: len(token.Transit) == 0, Via: token.Hub, Notes: notes,
	}, nil)
}

func (s Routes) tokens(w http.ResponseWriter, r *http.Request) {
	records, err := s.Peering.Tokens(r.Context())
	out := make([]api.TokenInfo, 0, len(records))
	for _, t := range records {
		info := api.TokenInfo{
			ID: t.ID, Created: t.Created, Expires: t.Expires, Node: t.Node, State: "open", Isolated: t.Isolated,
			For: t.For, UsedBy: t.UsedBy, UsedAt: t.UsedAt, Via: t.Hub, Scope: t.Scope,
		}
		switch {
		case t.UsedBy != "":
			info.State = "used"
		case s.Now().After(t.Expires):
			info.State = "expired"
		}
		out = append(out, info)
	}
	api.Answer(w, out, err)
}

func (s Routes) deleteToken(w http.ResponseWriter, r *http.Request) {
	err := s.Peering.DeleteToken(r.Context(), r.PathValue("id"))
	if errors.Is(err, tokens.ErrNoToken) {
		err = api.Missing("%w", err)
	}
	api.Answer(w, struct{}{}, err)
}

func (s Routes) connect(w http.ResponseWriter, r *http.Request) {
	var req api.ConnectRequest
	if err := api.Decode(r, &req); err != nil {
		api.Answer(w, nil, err)
		return
	}
	options := peering.ConnectOptions{Isolated: !bool(req.Introduce), Scope: req.Scope, Path: records.PathChoice(req.Path)}
	options.Via = req.Via
	options.Widen = req.Widen
	options.Missing = req.Missing
	if err := options.Path.Check(); err != nil {
		api.Answer(w, nil, api.Invalid("%w", err))
		return
	}
	if problems := s.Problems(); len(problems) > 0 {
		api.Answer(w, nil, api.Conflict("this cluster must be healthy before it can connect to another: %s",
			strings.Join(problems, "; ")))
		return
	}
	out := api.NewEvents(w)
	began := time.Now()
	// Several clusters may be joined, but only the last event has the stage done.
	var held *api.ConnectEvent
	var joined []string
	err := s.Peering.Connect(r.Context(), strings.TrimSpace(req.Token), options, func(ev peering.Event) {
		if held != nil {
			held.Stage = string(peering.StageVerify)
			out.Send(held)
			held = nil
		}
		if ev.Stage == peering.StageRenumber && s.outlivesAgents {
			ev.Stage = peering.StagePlan
			ev.Notice = true // or the client would wait for a restart
		}
		event := apiEvent(ev)
		if ev.Stage == peering.StageDone {
			held = &event
			joined = append(joined, ev.Peer)
			return
		}
		out.Send(event)
	})
	took := time.Since(began)
	switch {
	case errors.Is(err, peering.ErrRenumbered):
		// The agent cancels its requests and restarts.
	case err != nil:
		if held != nil {
			held.Stage = string(peering.StageVerify)
			out.Send(held)
		}
		noPath := len(joined) == 0 && errors.As(err, new(*preflight.NoPathError))
		out.Send(api.ConnectEvent{
			Stage: string(peering.StageUndo), Error: err.Error(), NoPath: noPath, At: api.Milliseconds(took),
		})
	case held != nil && len(joined) == 1:
		out.Send(held)
	default:
		if held != nil && held.Notice { // It names an indirect path.
			held.Stage = string(peering.StageVerify)
			out.Send(held)
		}
		out.Send(api.ConnectEvent{
			Stage: string(peering.StageDone),
			Text:  fmt.Sprintf("connected with %s in %.1fs", strings.Join(joined, ", "), took.Seconds()),
			At:    api.Milliseconds(took),
		})
	}
}

func (s Routes) disconnect(w http.ResponseWriter, r *http.Request) {
	began := time.Now()
	d, err := s.Peering.Disconnect(r.Context(), r.PathValue("name"), r.URL.Query().Get("force") == "true")
	api.Answer(w, api.DisconnectResult{
		Cluster: d.Cluster, Known: d.Known, Told: d.Told, Reason: d.Reason, Took: api.Milliseconds(time.Since(began)),
	}, err)
}

// clientCertificate signs a CSR for a user that has access to one API only.
func (s Routes) clientCertificate(w http.ResponseWriter, r *http.Request, user string) {
	var req api.XDSCertificateRequest
	if err := api.Decode(r, &req); err != nil {
		api.Answer(w, nil, err)
		return
	}
	authority, err := s.Peering.Authority(r.Context())
	if err != nil {
		api.Answer(w, nil, err)
		return
	}
	cert, err := authority.Sign([]byte(req.Request), pki.Request{User: user}, s.Now())
	if err != nil {
		api.Answer(w, nil, api.Invalid("%v", err))
		return
	}
	api.Answer(w, api.XDSCertificate{Cert: string(cert), CA: string(authority.CertPEM())}, nil)
}

func (s Routes) backup(w http.ResponseWriter, r *http.Request) {
	b, err := s.Store.Backup(r.Context())
	api.Answer(w, b, err)
}

func (s Routes) restore(w http.ResponseWriter, r *http.Request) {
	var b api.Backup
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, api.MaxBackup)).Decode(&b); err != nil {
		api.Answer(w, nil, api.Invalid("invalid backup: %w", err))
		return
	}
	done, err := s.Store.Restore(r.Context(), b, r.URL.Query().Get("overwrite") == "true")
	api.Answer(w, done, err)
}
