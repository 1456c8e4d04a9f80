package server

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"time"

	"causeway/identity/pki"

	"causeway/agent/api"
	"causeway/clustermesh/peering"
)

// handlePeering adds what the local API has of peering.
func (s *Server) handlePeering(mux *http.ServeMux) {
	list(mux, api.PathPeers, func() ([]api.Peer, []<-chan struct{}, error) { return s.Peers.List(), nil, nil })
	list(mux, api.PathCerts, func() ([]api.Cert, []<-chan struct{}, error) { return s.Certs.List(), nil, nil })
	mux.HandleFunc("GET "+api.PathTokens, s.tokens)
	mux.HandleFunc("POST "+api.PathTokens, s.createToken)
	mux.HandleFunc("DELETE "+api.PathTokens+"/{id}", s.deleteToken)
	mux.HandleFunc("POST "+api.PathConnect, s.connect)
	mux.HandleFunc("DELETE "+api.PathPeers+"/{name}", s.disconnect)
	mux.HandleFunc("POST "+api.PathCerts, s.rotateCerts)
	mux.HandleFunc("POST "+api.PathXDSCert, func(w http.ResponseWriter, r *http.Request) { s.clientCertificate(w, r, pki.UserXDS) })
	mux.HandleFunc("POST "+api.PathHubbleCert, func(w http.ResponseWriter, r *http.Request) { s.clientCertificate(w, r, pki.UserHubble) })
	mux.HandleFunc("POST "+api.PathTroubleshoot, s.troubleshoot)
	mux.HandleFunc("GET "+api.PathBundle, s.bundle)
}

func (s *Server) createToken(w http.ResponseWriter, r *http.Request) {
	var req api.TokenRequest
	if err := api.Decode(r, &req); err != nil {
		api.Answer(w, nil, err)
		return
	}
	token, err := s.Peering.CreateToken(r.Context(), peering.TokenOptions{TTL: time.Duration(req.TTL) * time.Second, Isolated: req.Isolated})
	if err != nil {
		api.Answer(w, nil, err)
		return
	}
	api.Answer(w, api.Token{Text: token.String(), ID: token.ID, Expires: token.Expires, Cluster: token.Cluster, Endpoints: token.Endpoints}, nil)
}

func (s *Server) tokens(w http.ResponseWriter, r *http.Request) {
	records, err := s.Peering.Tokens(r.Context())
	out := make([]api.TokenInfo, 0, len(records))
	for _, t := range records {
		info := api.TokenInfo{ID: t.ID, Created: t.Created, Expires: t.Expires, Node: t.Node, State: "open", Isolated: t.Isolated, For: t.For, UsedBy: t.UsedBy, UsedAt: t.UsedAt}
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

func (s *Server) deleteToken(w http.ResponseWriter, r *http.Request) {
	err := s.Peering.DeleteToken(r.Context(), r.PathValue("id"))
	if errors.Is(err, peering.ErrNoToken) {
		err = api.Missing("%w", err)
	}
	api.Answer(w, struct{}{}, err)
}

// events writes JSON documents one a line as they come, from several goroutines.
type events struct {
	mu  sync.Mutex
	w   http.ResponseWriter
	out *http.ResponseController
}

func newEvents(w http.ResponseWriter) *events {
	w.Header().Set("Content-Type", "application/x-ndjson")
	e := &events{w: w, out: http.NewResponseController(w)}
	_ = e.out.Flush() // the header, so that who asked knows that it has begun
	return e
}

func (e *events) send(v any) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if err := json.NewEncoder(e.w).Encode(v); err == nil {
		_ = e.out.Flush()
	}
}

func (s *Server) connect(w http.ResponseWriter, r *http.Request) {
	var req api.ConnectRequest
	if err := api.Decode(r, &req); err != nil {
		api.Answer(w, nil, err)
		return
	}
	if _, problems := s.Channels.Own().State(s.Refusals, s.started); len(problems) > 0 {
		api.Answer(w, nil, api.Conflict("this cluster must be healthy before it can connect to another: %s", strings.Join(problems, "; ")))
		return
	}
	out, begun := newEvents(w), time.Now()
	// Several clusters may be joined: the last event alone has the stage done.
	var held *api.ConnectEvent
	var joined []string
	err := s.Peering.Connect(r.Context(), strings.TrimSpace(req.Token), peering.ConnectOptions{Isolated: req.Isolated}, func(ev peering.Event) {
		if held != nil {
			held.Stage = string(peering.StageVerify)
			out.send(held)
			held = nil
		}
		event := api.ConnectEvent{Stage: string(ev.Stage), Peer: ev.Peer, Text: ev.Text, Notice: ev.Notice, At: api.Milliseconds(ev.At)}
		if ev.Check != nil {
			event.Check = apiCheck(*ev.Check)
		}
		if ev.Stage == peering.StageDone {
			held, joined = &event, append(joined, ev.Peer)
			return
		}
		out.send(event)
	})
	took := time.Since(begun)
	switch {
	case errors.Is(err, peering.ErrRenumbered):
		// The agent ends its requests, and begins anew.
	case err != nil:
		if held != nil {
			held.Stage = string(peering.StageVerify)
			out.send(held)
		}
		out.send(api.ConnectEvent{Stage: string(peering.StageUndo), Error: err.Error(), At: api.Milliseconds(took)})
	case held != nil && len(joined) == 1:
		out.send(held)
	default:
		out.send(api.ConnectEvent{Stage: string(peering.StageDone), Text: fmt.Sprintf("connected with %s in %.1fs", strings.Join(joined, ", "), took.Seconds()), At: api.Milliseconds(took)})
	}
}

func apiCheck(c peering.Check) *api.Check {
	return &api.Check{
		Name: c.Name, From: c.From, To: c.To, Target: c.Target, Outcome: string(c.Outcome), Detail: c.Detail, Cause: c.Cause, Took: api.Milliseconds(c.Took),
	}
}

func (s *Server) disconnect(w http.ResponseWriter, r *http.Request) {
	begun := time.Now()
	d, err := s.Peering.Disconnect(r.Context(), r.PathValue("name"), r.URL.Query().Get("force") == "true")
	api.Answer(w, api.DisconnectResult{Cluster: d.Cluster, Known: d.Known, Told: d.Told, Reason: d.Reason, Took: api.Milliseconds(time.Since(begun))}, err)
}

func (s *Server) rotateCerts(w http.ResponseWriter, r *http.Request) {
	var req api.CertsRequest
	if err := api.Decode(r, &req); err != nil {
		api.Answer(w, nil, err)
		return
	}
	if err := s.Certs.Rotate(r.Context(), req.Name); err != nil {
		api.Answer(w, nil, err)
		return
	}
	api.Answer(w, s.Certs.List(), nil)
}

// clientCertificate signs a CSR for a user that has access to one API only.
func (s *Server) clientCertificate(w http.ResponseWriter, r *http.Request, user string) {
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
