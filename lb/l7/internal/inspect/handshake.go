package inspect

import (
	"context"
	"crypto/tls"
	"fmt"
	"slices"

	"causeway/internal/publicca"
	"causeway/policy"
	"causeway/policy/inspection"
)

// Handshake supplies the two TLS configurations of a terminated connection.
type Handshake struct {
	// Origin is for the first connection to the server. It is nil for plaintext.
	Origin *tls.Config

	session *Session
	rule    *policy.Inspection
	offered []string
	// origin is Origin's Secret, and own is the one presented to the client.
	// Either may be nil.
	origin, own *secret
}

// Terminate begins to terminate the session's TLS under a rule. offered is the
// client's ALPN list. It fails if a key is unavailable.
//
// The client gets the origin's ALPN choice. Over HTTP/2, a request for another allowed name
// than the SNI gets 421, so that browsers reconnect. Rule changes apply to the next request,
// and within a second to other protocols.
func (s *Session) Terminate(
	ctx context.Context, rule *policy.Inspection, offered []string,
) (h *Handshake, err error) {
	s.keys.await(ctx, []*policy.L7{{Inspection: rule}})
	s.stage = policy.Terminated
	h = &Handshake{session: s, rule: rule, offered: offered}
	if len(rule.HTTP) > 0 {
		h.offered = slices.DeleteFunc(slices.Clone(offered), func(p string) bool {
			return p != "h2" && p != "http/1.1" && p != "http/1.0"
		})
	}

	if rule.Issue {
		err = s.keys.current.Load().issuer.check(s.ServerName)
	} else {
		h.own, err = s.keys.secret(rule.Terminate)
		if err == nil && len(rule.ServerNames) > 0 &&
			!inspection.Covers(h.own.pair.Leaf, s.ServerName) {
			err = fmt.Errorf("%w: the certificate of %s does not cover this name",
				ErrUnavailable, rule.Terminate)
		}
	}

	if err != nil || !rule.Encrypt {
		return h, err
	}
	if h.origin, err = s.originSecret(rule); err != nil {
		return h, err
	}
	h.Origin = originConfig(h.origin, s.originName(nil), h.offered)
	return h, nil
}

// originConfig always verifies the server. from may be nil.
func originConfig(from *secret, name string, protocols []string) *tls.Config {
	cfg := &tls.Config{MinVersion: tls.VersionTLS12, ServerName: name, NextProtos: protocols}
	// A TLS 1.2 server renegotiates to ask for a client certificate on some paths
	// only. That may be optional. crypto/tls rejects a change of the server's.
	cfg.Renegotiation = tls.RenegotiateFreelyAsClient
	if from != nil && from.pair != nil {
		cfg.Certificates = []tls.Certificate{*from.pair}
	}
	if from != nil && from.pool != nil {
		cfg.RootCAs = from.pool
	} else {
		cfg.RootCAs = publicca.Pool()
	}
	return cfg
}

// Client returns the configuration for the client, given the protocol that the
// server has chosen. It runs after the server's handshake, so that certificates
// are issued only for names that a server has authenticated as.
func (h *Handshake) Client(protocol string) (cfg *tls.Config, err error) {
	s := h.session
	if h.Origin == nil && len(h.rule.HTTP) > 0 {
		// A plaintext server has no ALPN. Only clients without HTTP/1.1, such
		// as gRPC's, get HTTP/2.
		for _, p := range []string{"h2", "http/1.1"} {
			if slices.Contains(h.offered, p) {
				protocol = p
			}
		}
	}

	// A resumed session would skip the checks of the rule that applies now.
	cfg = &tls.Config{MinVersion: tls.VersionTLS12, SessionTicketsDisabled: true}
	if protocol != "" {
		s.protocols = []string{protocol}
		cfg.NextProtos = s.protocols
	}

	var leaf *tls.Certificate
	if h.own != nil {
		leaf = h.own.pair
	} else if leaf, err = s.keys.current.Load().issuer.certificate(s.ServerName); err != nil {
		return nil, err
	}

	cfg.Certificates = []tls.Certificate{*leaf}
	if h.rule.Terminate.TrustedCA != "" {
		if h.own.pool == nil {
			return nil, fmt.Errorf("%w: %s has no CA", ErrUnavailable, h.rule.Terminate)
		}
		cfg.ClientAuth = tls.RequireAndVerifyClientCert
		cfg.ClientCAs = h.own.pool
		s.clientCA = h.rule.Terminate
	}

	if h.Origin != nil {
		s.first = originConfig(h.origin, h.Origin.ServerName, s.protocols)
		s.origins = []origin{{h.rule.Originate, h.origin, s.first}}
	}
	return cfg, nil
}
