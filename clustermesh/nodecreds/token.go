package nodecreds

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"errors"
	"slices"
	"strings"
	"time"

	"causeway/agent/api"
	"causeway/identity/pki"
	"causeway/kvstore"
	"causeway/lb"
)

const (
	// tokenPrefix starts a join token: cmn1.NODE.BASE64. The base64url part has
	// the CA's fingerprint and the secret.
	tokenPrefix     = "cmn1."
	secretSize      = 32
	defaultTokenTTL = time.Hour
	minTokenTTL     = 10 * time.Second
	maxTokenTTL     = 7 * 24 * time.Hour
	maxNamespaces   = 32
)

type joinToken struct {
	node   string
	ca     pki.Fingerprint
	secret []byte
}

func (t joinToken) String() string {
	return tokenPrefix + t.node + "." + base64.RawURLEncoding.EncodeToString(slices.Concat(t.ca[:], t.secret))
}

// parseToken's error does not quote the text.
func parseToken(text string) (t joinToken, err error) {
	rest, ok := strings.CutPrefix(strings.TrimSpace(text), tokenPrefix)
	node, payload, _ := strings.Cut(rest, ".")
	payload, _, _ = strings.Cut(payload, ".") // See Config.ExtendToken.
	raw, err := base64.RawURLEncoding.DecodeString(payload)
	if !ok || err != nil || len(raw) != len(t.ca)+secretSize || lb.CheckName("node", node) != nil {
		return t, errors.New("not a complete join token: create one with clustermesh node token")
	}
	return joinToken{node: node, ca: pki.Fingerprint(raw[:len(t.ca)]), secret: raw[len(t.ca):]}, nil
}

// tokenRecord is the stored part of a node's latest join token.
type tokenRecord struct {
	Node string `json:"node"`
	// Secret is the secret's SHA-256.
	Secret     []byte    `json:"secret"`
	Expires    time.Time `json:"expires"`
	Namespaces []string  `json:"namespaces,omitempty"`
	// User and CSR, its SHA-256, are set once the token is used. Only that CSR may be
	// sent again, in case the response was lost.
	User string `json:"user,omitempty"`
	CSR  []byte `json:"csr,omitempty"`
}

func digest(data []byte) []byte {
	sum := sha256.Sum256(data)
	return sum[:]
}

// CreateToken returns a join token for a node, and invalidates its previous one.
func (s *Service) CreateToken(ctx context.Context, r api.JoinTokenRequest) (api.JoinToken, error) {
	ttl := cmp.Or(time.Duration(r.TTLSeconds)*time.Second, defaultTokenTTL)
	invalid := lb.CheckName("node", r.Node)
	for _, namespace := range r.Namespaces {
		invalid = cmp.Or(invalid, lb.CheckName("namespace", namespace))
	}
	switch {
	case s.Nodes != nil:
		return api.JoinToken{}, api.Invalid("a Kubernetes node needs no join token: its agent authenticates with its ServiceAccount token")
	case invalid != nil:
		return api.JoinToken{}, api.Invalid("%v", invalid)
	case ttl < minTokenTTL || ttl > maxTokenTTL:
		return api.JoinToken{}, api.Invalid("a join token's lifetime must be from %s to %s", minTokenTTL, maxTokenTTL)
	case len(r.Namespaces) > maxNamespaces:
		return api.JoinToken{}, api.Invalid("a node can be limited to at most %d namespaces", maxNamespaces)
	}
	revoked, revision, err := s.current(ctx, r.Node)
	switch {
	case err != nil:
		return api.JoinToken{}, api.Unavailable("%w", err)
	case revoked.active():
		return api.JoinToken{}, api.Conflict("node %s is revoked: run clustermesh node readmit %s first", r.Node, r.Node)
	}
	t := joinToken{node: r.Node, ca: s.Authority.Fingerprint(), secret: make([]byte, secretSize)}
	rand.Read(t.secret)
	text := t.String()
	if s.ExtendToken != nil {
		if text, err = s.ExtendToken(text); err != nil {
			return api.JoinToken{}, err
		}
	}
	record := tokenRecord{Node: r.Node, Secret: digest(t.secret), Expires: s.Now().Add(ttl).UTC(), Namespaces: r.Namespaces}
	err = s.Store.Txn(ctx, []kvstore.Condition{{Key: RevokedPrefix + r.Node, Revision: revision}}, []kvstore.Op{put(tokensPrefix+r.Node, record)})
	if err != nil {
		return api.JoinToken{}, err
	}
	return api.JoinToken{Node: r.Node, Token: text, Expires: record.Expires}, nil
}

// presentedToken is a token whose secret has been verified.
type presentedToken struct {
	tokenRecord
	revision int64
}

func (s *Service) verifyToken(ctx context.Context, text string) (*presentedToken, error) {
	t, err := parseToken(text)
	if err != nil {
		return nil, denied("%v", err)
	}
	record, revision, err := read[tokenRecord](ctx, s.Store, tokensPrefix+t.node)
	switch {
	case err != nil:
		return nil, err
	case subtle.ConstantTimeCompare(record.Secret, digest(t.secret)) != 1:
		return nil, denied("the join token is unknown, or a newer one has replaced it: create one with clustermesh node token %s", t.node)
	case s.Now().After(record.Expires):
		return nil, denied("the join token expired at %s: create one with clustermesh node token %s", record.Expires.Format(time.RFC3339), t.node)
	}
	return &presentedToken{record, revision}, nil
}

func (t *presentedToken) usableFor(csr string) error {
	if t.User != "" && !bytes.Equal(t.CSR, digest([]byte(csr))) {
		return denied("the join token has been used; if that was not this machine, run clustermesh node revoke %s", t.Node)
	}
	return nil
}

func (t *presentedToken) unchanged() kvstore.Condition {
	return kvstore.Condition{Key: tokensPrefix + t.Node, Revision: t.revision}
}

func (t *presentedToken) spend(user, csr string) kvstore.Op {
	spent := t.tokenRecord
	spent.User, spent.CSR = user, digest([]byte(csr))
	return put(tokensPrefix+t.Node, spent)
}
