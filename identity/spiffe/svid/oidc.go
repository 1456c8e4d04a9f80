package svid

import (
	"context"
	"crypto"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"time"

	"causeway/identity/nodeapi"
	"causeway/internal/connlimit"
	"causeway/internal/ports"
	"causeway/internal/wait"
)

// Paths of the OIDC documents, below the issuer URL.
const (
	DiscoveryPath = "/.well-known/openid-configuration"
	JWKSPath      = "/keys"
)

// OIDCPort is where an installation's controller serves them by default.
const OIDCPort = ports.OIDC

// IssuerPattern matches issuer URLs. Verifiers compare them byte by byte, so it
// admits neither escapes nor a trailing slash.
const IssuerPattern = `https?://([A-Za-z0-9.-]+|\[[0-9A-Fa-f:.]+\])(:[0-9]{1,5})?(/[A-Za-z0-9_~-][A-Za-z0-9._~-]*)*`

const (
	// oidcMaxAge bounds how long a cache serves keys that were replaced after a theft.
	oidcMaxAge         = 5 * time.Minute
	oidcTimeout        = 5 * time.Second
	oidcListenRetry    = 5 * time.Second
	maxOIDCConnections = 512
	maxIssuerBytes     = 255
)

func checkIssuerURL(issuer string) error {
	_, err := url.Parse(issuer)
	if err != nil || len(issuer) > maxIssuerBytes || !regexp.MustCompile("^"+IssuerPattern+"$").MatchString(issuer) {
		return errors.New("want a URL such as https://oidc.example.com/east, " +
			"of at most 255 bytes and without a query or trailing slash")
	}
	return nil
}

// DiscoveryDocument returns an issuer's OpenID provider metadata.
func DiscoveryDocument(issuer string) []byte {
	data, _ := json.Marshal(map[string]any{ // It has only strings.
		"issuer":   issuer,
		"jwks_uri": issuer + JWKSPath,
		// The field is required, but nobody logs in here.
		"authorization_endpoint":                "",
		"response_types_supported":              []string{"id_token"},
		"subject_types_supported":               []string{"public"},
		"id_token_signing_alg_values_supported": []string{string(jwtAlgorithm)},
		"claims_supported":                      []string{"iss", "sub", "aud", "iat", "exp"},
	})
	return data
}

// JWKS returns a cluster's own keys for OIDC verifiers, which would skip the keys
// of a SPIFFE bundle because of their "use".
func JWKS(keys map[string]crypto.PublicKey) ([]byte, error) {
	set := KeySet(keys)
	for n := range set.Keys {
		set.Keys[n].Use = "sig"
		set.Keys[n].Algorithm = string(jwtAlgorithm)
	}
	return json.Marshal(set)
}

// serveOIDC serves the documents until ctx ends. It keeps trying, because a busy
// port must not stop the issuance of SVIDs.
func (i *Issuer) serveOIDC(ctx context.Context) {
	for i.cfg.JWT.Listen.IsValid() && ctx.Err() == nil {
		if err := i.serveOIDCOnce(ctx); ctx.Err() == nil {
			i.setListenProblem(err)
			wait.Sleep(ctx, oidcListenRetry)
		}
	}
}

func (i *Issuer) serveOIDCOnce(ctx context.Context) error {
	l, err := nodeapi.Listen(ctx, i.cfg.JWT.Listen) // Replicas on one node share the port.
	if err != nil {
		return err
	}
	i.setListenProblem(nil)
	server := &http.Server{
		Handler: http.HandlerFunc(i.handleOIDC), MaxHeaderBytes: 16 << 10,
		ReadTimeout: oidcTimeout, WriteTimeout: oidcTimeout,
	}
	// Requests are rare, and an idle connection would hold one of the slots.
	server.SetKeepAlivesEnabled(false)
	defer server.Close()
	defer context.AfterFunc(ctx, func() { server.Close() })()
	return server.Serve(connlimit.Listener(l, maxOIDCConnections))
}

func (i *Issuer) setListenProblem(err error) {
	i.jwt.mu.Lock()
	defer i.jwt.mu.Unlock()
	if err != nil && i.jwt.listenProblem == nil {
		i.cfg.Log.Warn("cannot serve OIDC discovery; will retry", "error", err)
	}
	i.jwt.listenProblem = err
}

// handleOIDC responds from memory. It serves each document with and without the
// issuer's path, so that a proxy may strip that or not.
func (i *Issuer) handleOIDC(w http.ResponseWriter, r *http.Request) {
	issuer, err := url.Parse(i.cfg.JWT.Issuer)
	path := r.URL.Path
	if err == nil && path != DiscoveryPath && path != JWKSPath {
		path = strings.TrimPrefix(path, issuer.Path)
	}
	var body []byte
	keys := i.jwt.publicKeys()
	switch path {
	case DiscoveryPath:
		body = DiscoveryDocument(i.cfg.JWT.Issuer)
	case JWKSPath:
		body, err = JWKS(keys)
	default:
		http.NotFound(w, r)
		return
	}
	switch h := w.Header(); {
	case r.Method != http.MethodGet && r.Method != http.MethodHead:
		h.Set("Allow", "GET, HEAD")
		http.Error(w, "method not allowed", http.StatusMethodNotAllowed)
	case err != nil || len(keys) == 0: // A verifier would cache an empty set.
		h.Set("Cache-Control", "no-store")
		http.Error(w, "the signing keys have not been read yet", http.StatusServiceUnavailable)
	default:
		h.Set("Content-Type", "application/json")
		h.Set("Content-Length", strconv.Itoa(len(body)))
		h.Set("Cache-Control", "public, max-age="+strconv.Itoa(int(oidcMaxAge/time.Second)))
		_, _ = w.Write(body) // The client has gone.
	}
}
