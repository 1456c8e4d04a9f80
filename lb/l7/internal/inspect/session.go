package inspect

import (
	"context"
	"crypto/tls"
	"errors"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"causeway/lb"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/gate"
	"causeway/lb/l7/internal/balance"
	"causeway/policy"
)

// maxOrigins bounds the TLS configurations, and so the pools, of one connection.
const maxOrigins = 32

var (
	errManyHosts = errors.New("too many hosts")
	errNoHost    = errors.New("no Host to verify")
)

// Session applies policy to one redirected connection. It is the connection's
// router and guard.
type Session struct {
	*gate.Pass
	keys   *Keys
	client *exchange.Client

	// These are set before the first request.
	stage     policy.Stage
	app       lb.AppProtocol
	protocols []string         // ALPN, for further connections to the server
	clientCA  policy.SecretUse // the CA that verified the client's certificate
	first     *tls.Config      // the origin configuration of the handshake's rule

	// complete is the last verdict whose keys needed no waiting.
	complete atomic.Pointer[gate.Verdict]
	view     atomic.Pointer[keyView]
	mu       sync.Mutex
	origins  []origin
}

// origin keeps a configuration stable, since engines pool connections by it.
type origin struct {
	use    policy.SecretUse
	secret *secret
	config *tls.Config
}

// Session returns the session of a connection that a policy has redirected.
func (k *Keys) Session(client *exchange.Client, pass *gate.Pass) *Session {
	return &Session{Pass: pass, keys: k, client: client}
}

// RouteRequests makes s the client's router and guard. It returns the
// configuration under which the handshake's connection to the server is pooled.
func (s *Session) RouteRequests(http2 bool) *tls.Config {
	s.app = lb.AppHTTP1
	if http2 {
		s.app = lb.AppHTTP2
	}
	if http2 && s.stage == policy.Untouched {
		s.protocols = []string{"h2"}
	}
	s.client.Router, s.client.Guard = s, s
	return s.first
}

// Allows implements balance.Guard. Route has decided already, on the request as
// the client sent it.
func (s *Session) Allows(netip.AddrPort, policy.Request) bool { return true }

func (s *Session) traffic(r policy.Request) policy.Said {
	return policy.Said{
		Request: r, ServerName: s.ServerName, Stage: s.stage, Rewrites: true, Keys: s.keyView(),
	}
}

// keyView implements policy.Keys. A request is evaluated more than once, and has
// to see the same keys each time.
type keyView struct {
	set      *keySet
	clientCA policy.SecretUse
}

func (s *Session) keyView() *keyView {
	view := s.view.Load()
	set := s.keys.current.Load()
	if view == nil || view.set != set {
		view = &keyView{set, s.clientCA}
		s.view.Store(view)
	}
	return view
}

// AllowsStream reports whether any protocol is allowed inside TLS.
func (s *Session) AllowsStream() bool {
	traffic := s.traffic(nil)
	return s.Verdict(s.client.Server.Address()).Permits(&traffic)
}

// Route implements exchange.Router.
func (s *Session) Route(r exchange.Message, plan *exchange.Plan) {
	if v := s.Verdict(s.client.Server.Address()); v != s.complete.Load() {
		if time.Now().Before(s.keys.current.Load().waitDeadline(v.Rules())) {
			plan.Await = func(ctx context.Context, r exchange.Message, plan *exchange.Plan) {
				s.keys.await(ctx, v.Rules())
				s.route(r, plan)
			}
			return
		}
		s.complete.Store(v)
	}
	s.route(r, plan)
}

func (s *Session) route(r exchange.Message, plan *exchange.Plan) {
	traffic := s.traffic(r)
	server := s.client.Server.Address()
	rewrite, allowed := s.Decide(server, &traffic)
	if !allowed && s.misdirected(server, r) {
		plan.Status = http.StatusMisdirectedRequest
		plan.Reason = "misdirected request"
		return
	}
	if !allowed {
		s.Refused(server)
		plan.Status, plan.Reason = http.StatusForbidden, balance.ErrForbidden.Error()
		return
	}

	var err error
	plan.TLS, err = s.originFor(rewrite.Rule, r)
	switch {
	case errors.Is(err, ErrUnavailable):
		s.keys.Warn("rejected a request", "client", s.client.Address.Addr(), "error", err)
		plan.Status, plan.Reason = http.StatusServiceUnavailable, ErrUnavailable.Error()
		plan.Route = DetailOf(err, ErrUnavailable)
	case err != nil:
		plan.Status, plan.Reason = http.StatusBadRequest, err.Error()
	default:
		plan.Port = s.client.Port
		plan.App = s.app
		s.edit(plan, rewrite.Mismatches)
	}
}

// DetailOf returns the part of an error's text that follows its reason.
func DetailOf(err, reason error) exchange.Detail {
	return exchange.Detail(strings.TrimPrefix(strings.TrimPrefix(err.Error(), reason.Error()), ": "))
}

// misdirected reports whether a client has reused an HTTP/2 connection for
// another name, which may have a connection of its own (RFC 9113, section 9.1.1).
func (s *Session) misdirected(server netip.AddrPort, r policy.Request) bool {
	if s.app != lb.AppHTTP2 || s.ServerName == "" {
		return false
	}
	name := policy.HostName(r)
	return name != "" && name != s.ServerName &&
		s.Verdict(server).Permits(&policy.Said{ServerName: name, Stage: policy.Hello})
}

func (s *Session) edit(plan *exchange.Plan, mismatches []policy.HeaderCheck) {
	for _, m := range mismatches {
		switch m.Mismatch {
		case policy.MismatchLog:
			s.keys.Warn("a header does not match its policy", "header", m.Name, "client", s.client.Address.Addr(),
				"server", s.serverAddress(), "serverName", s.ServerName)
			plan.Route = exchange.Detail("header " + m.Name + " does not match its policy")
		case policy.MismatchAdd:
			plan.Request = append(plan.Request, exchange.Edit{Op: exchange.Add, Name: m.Name, Value: m.Value})
		case policy.MismatchReplace:
			plan.Request = append(plan.Request, exchange.Edit{Op: exchange.Set, Name: m.Name, Value: m.Value})
		case policy.MismatchDelete:
			plan.Request = append(plan.Request, exchange.Edit{Op: exchange.Remove, Name: m.Name})
		}
	}
}

// originFor returns the configuration for a request's connection to the server.
// rule is nil if the request is allowed by a rule without TLS settings.
func (s *Session) originFor(rule *policy.Inspection, r policy.Request) (*tls.Config, error) {
	switch {
	case rule == nil:
		return s.first, nil
	case !rule.Encrypt:
		return nil, nil
	}
	from, err := s.originSecret(rule)
	if err != nil {
		return nil, err
	}

	name := s.originName(r)
	if name == "" {
		return nil, errNoHost
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	i := slices.IndexFunc(s.origins, func(o origin) bool {
		return o.use == rule.Originate && o.config.ServerName == name
	})
	if i < 0 {
		i = len(s.origins)
		if i == maxOrigins {
			return nil, errManyHosts
		}
		s.origins = append(s.origins, origin{use: rule.Originate})
	}

	if o := &s.origins[i]; o.config == nil || o.secret != from {
		o.secret, o.config = from, originConfig(from, name, s.protocols)
	}
	return s.origins[i].config, nil
}

func (s *Session) originSecret(rule *policy.Inspection) (*secret, error) {
	if rule.Originate.IsZero() {
		return nil, nil
	}
	return s.keys.secret(rule.Originate)
}

// originName returns the name to verify in the server's certificate: the one
// that a client with its own TLS would have checked.
func (s *Session) originName(r policy.Request) string {
	switch {
	case s.stage == policy.Untouched:
		return strings.ToLower((&url.URL{Host: string(r.Host())}).Hostname())
	case s.ServerName != "":
		return s.ServerName
	}
	return s.serverAddress().String()
}

func (s *Session) serverAddress() netip.Addr {
	if o := s.client.Original; o.Direction == policy.Egress {
		return o.Peer
	}
	return s.client.Original.Pod
}

// HeaderValue implements policy.Keys. As in Cilium, the rule's own value stands
// in for a Secret that does not exist.
func (v *keyView) HeaderValue(c *policy.HeaderCheck) (string, bool) {
	switch from := v.set.secrets[c.Secret]; {
	case from == nil:
		return "", false
	case from.NotFound:
		return c.Value, c.Value != ""
	default:
		return string(from.Value), from.Problem == "" && len(from.Value) > 0
	}
}

// ClientVerified implements policy.Keys.
func (v *keyView) ClientVerified(use policy.SecretUse) bool { return use == v.clientCA }
