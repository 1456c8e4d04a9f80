package filter

import (
	"cmp"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"hash/maphash"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/identity/pki"
	"causeway/lb/l7/exchange"
	"causeway/lb/routing"
	"causeway/lb/routing/match"
)

// The handshake only asks for a certificate and checks that the client holds its
// key. Each request is then checked against the filters that it meets, so that
// rules of one host can trust different CAs, and changes reach open connections.

const (
	// maxAskingConfigs limits the sets of CAs that a listener caches.
	maxAskingConfigs = 256
	// maxCANames limits the CA names in a CertificateRequest, in bytes. TLS allows
	// 64 KiB. Without them, a client may offer any certificate.
	maxCANames = 32 << 10
	// maxVerdicts is how many different filters a connection remembers.
	maxVerdicts = 8
)

// handshakeConfig returns the configuration for a server name, and whether it
// asks for a client certificate.
func (f *Filters) handshakeConfig(l *match.Listener, name []byte) (cfg *tls.Config, asks bool) {
	cfg = f.listenerConfig(l)
	if l.ClientCAs != "" || l.Protocol != routing.HTTPS {
		return cfg, l.ClientCAs != ""
	}

	filters := f.Index.ClientCertificates(l, name)
	if len(filters) == 0 {
		return cfg, false
	}

	var cas []string
	if !slices.ContainsFunc(filters, func(c *routing.ClientCertificate) bool { return c.AnyIssuer }) {
		for _, c := range filters {
			cas = append(cas, c.CAs)
		}
	}
	slices.Sort(cas)
	return preparedListener(l).tls.askingFor(cfg, strings.Join(slices.Compact(cas), "\n")), true
}

// askingFor returns a variant of plain that asks for a certificate of the CAs.
func (t *listenerTLS) askingFor(plain *tls.Config, cas string) *tls.Config {
	key := maphash.String(hashSeed, cas)
	t.mu.Lock()
	defer t.mu.Unlock()

	if cfg := t.asking[key]; cfg != nil {
		return cfg
	}

	if t.asking == nil || len(t.asking) >= maxAskingConfigs {
		t.asking = map[uint64]*tls.Config{}
	}

	cfg := plain.Clone()
	// A resumed session would bring another host's certificate, or none.
	cfg.ClientAuth, cfg.SessionTicketsDisabled, cfg.ClientCAs = tls.RequestClientCert, true, namesOf(cas)
	t.asking[key] = cfg
	return cfg
}

// namesOf returns the CAs to name in a CertificateRequest, or nil for any.
func namesOf(cas string) *x509.CertPool {
	pool := x509.NewCertPool()
	size := 0
	for block := range pki.Blocks([]byte(cas)) {
		if c, err := x509.ParseCertificate(block.Bytes); err == nil {
			pool.AddCert(c)
			size += 2 + len(c.RawSubject)
		}
	}
	if size == 0 || size > maxCANames {
		return nil
	}
	return pool
}

// verdicts caches the results for a connection's certificate, newest last.
type verdicts struct {
	mu   sync.Mutex
	list []*chainResult
}

// chainResult is the result of one filter for one certificate chain.
type chainResult struct {
	filter [sha256.Size]byte
	until  time.Time
	result certificateResult
	// headers describe an admitted client to the backend.
	headers []exchange.Edit
}

func (vs *verdicts) of(t *trust, chain []*x509.Certificate, now time.Time) *chainResult {
	vs.mu.Lock()
	defer vs.mu.Unlock()

	i := slices.IndexFunc(vs.list, func(v *chainResult) bool { return v.filter == t.key })
	switch {
	case i >= 0 && now.Before(vs.list[i].until):
		return vs.list[i]
	case i >= 0:
		vs.list = slices.Delete(vs.list, i, i+1)
	case len(vs.list) == maxVerdicts:
		vs.list = slices.Delete(vs.list, 0, 1)
	}
	v := &chainResult{filter: t.key}
	v.result, v.until = t.check(chain, now)
	if v.result.admits() {
		v.headers = certificateHeaders(t.ClientCertificate, chain, v.result)
	}
	vs.list = append(vs.list, v)
	return v
}

// Reasons for exchange.Record.Local.
const (
	certificateRequired = "client certificate required"
	certificateRejected = "client certificate rejected"
	misdirected         = "misdirected request"
)

func (t *trust) apply(r *request) {
	s := r.conn.tls
	if s == nil {
		// Not even an optional check passes: its headers could not be trusted.
		r.respond(http.StatusForbidden, certificateRequired)
		return
	}

	// r.Host may have been rewritten.
	host, _ := match.Hostname(r.message.Host())
	if other := len(s.name) > 0 && string(host) != string(s.name); other || s.verdicts == nil {
		// The client was not asked for this host's certificate. If the connection is
		// older than the filter, only a new one can help.
		r.respond(http.StatusMisdirectedRequest, misdirected)
		r.plan.Close = !other
		return
	}

	v := s.verdicts.of(t, s.peer, time.Now())
	if !v.result.admits() {
		t.reject(r, v.result)
		return
	}

	if screen, ok := r.plan.Screen.(match.Screen); ok {
		r.plan.Screen = screen | match.VerifiesClients
	}
	r.plan.Request = append(r.plan.Request, v.headers...)
	r.certified = r.certified || v.result == certificateVerified
}

func (t *trust) reject(r *request, result certificateResult) {
	status := http.StatusForbidden
	reason := certificateRejected
	if result == certificateMissing {
		reason = certificateRequired
	}

	switch {
	case result == certificateOfOther:
	case t.ErrorPage != "":
		status = http.StatusFound
		r.editResponse(exchange.Set, "location", t.ErrorPage)
	case t.Nginx:
		status = http.StatusBadRequest // as nginx reports its 495 and 496
	}
	r.respond(status, reason)
}

// certificateHeaders sets or removes each header, so that no route can supply one.
//
// For an Ingress, the names are in RFC 2253 form, the certificate is URL-encoded PEM, and
// Ssl-Client-Verify is SUCCESS, NONE or, with optional_no_ca, FAILED:REASON.
func certificateHeaders(
	c *routing.ClientCertificate, chain []*x509.Certificate, result certificateResult,
) []exchange.Edit {
	edit := func(name, value string) exchange.Edit {
		if value == "" {
			return exchange.Edit{Op: exchange.Remove, Name: name}
		}
		return exchange.Edit{Op: exchange.Set, Name: name, Value: value}
	}
	var value, state, subject, issuer string
	if !c.Nginx {
		if result == certificateVerified {
			value = clientCertValue(chain[0])
		}
		return []exchange.Edit{edit(match.ClientCert, value), edit("client-cert-chain", "")}
	}

	if result != certificateAbsent {
		leaf := chain[0]
		subject, issuer = distinguishedName(leaf.RawSubject), distinguishedName(leaf.RawIssuer)
		switch {
		case result == certificateVerified:
			state = "SUCCESS"
		case subject == issuer: // The texts are OpenSSL's.
			state = "FAILED:self-signed certificate"
		default:
			state = "FAILED:unable to verify the first certificate"
		}
		if c.Forward {
			text := pki.EncodeCert(leaf)
			value = strings.ReplaceAll(url.QueryEscape(string(text)), "+", "%20")
		}
	}

	return []exchange.Edit{
		edit("ssl-client-verify", cmp.Or(state, "NONE")), edit("ssl-client-subject-dn", subject),
		edit("ssl-client-issuer-dn", issuer), edit("ssl-client-cert", value),
	}
}

// clientCertValue encodes a certificate for the Client-Cert header (RFC 9440).
func clientCertValue(c *x509.Certificate) string {
	return ":" + base64.StdEncoding.EncodeToString(c.Raw) + ":"
}
