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

	"causeway/identity/pki"
	"causeway/internal/validate"
	"causeway/kvstore"
	"causeway/observe/api"
)

const (
	// tokenPrefix starts a join token: cmn1.NODE.BASE64. The base64url part has
	// the CA's fingerprint and the secret.
	tokenPrefix = "cmn1."
	// groupTokenPrefix starts a reusable one, which has its own name in the node's place.
	// Its bearer gets a dead member's IP at once, but a member's name only if that member joined
	// with such a token too, and has lost its IP to the bearer or been down for 30 s.
	groupTokenPrefix = "cmn2."

	secretSize      = 32
	defaultTokenTTL = time.Hour
	minTokenTTL     = 10 * time.Second
	maxTokenTTL     = 7 * 24 * time.Hour
	maxNamespaces   = 32

	defaultGroupTokenTTL, maxGroupTokenTTL = 30 * 24 * time.Hour, 365 * 24 * time.Hour
)

type joinToken struct {
	node   string
	ca     pki.Fingerprint
	secret []byte
	// reusable marks a group token, whose name is in node.
	reusable bool
}

func (t joinToken) key() string {
	if t.reusable {
		return groupTokensPrefix + t.node
	}
	return tokensPrefix + t.node
}

// bearer is what a node presents. A group token does not say who the node is.
func (t joinToken) bearer(node string) string {
	if t.reusable {
		return t.String() + "/" + node
	}
	return t.String()
}

// renewal is the command that replaces the token.
func (t joinToken) renewal() string {
	if t.reusable {
		return "clustermesh node token " + t.node + " --reusable"
	}
	return "clustermesh node token " + t.node
}

func (t joinToken) String() string {
	start := tokenPrefix
	if t.reusable {
		start = groupTokenPrefix
	}
	return start + t.node + "." + base64.RawURLEncoding.EncodeToString(slices.Concat(t.ca[:], t.secret))
}

// parseToken's error does not quote the text.
func parseToken(text string) (t joinToken, err error) {
	text = strings.TrimSpace(text)
	rest, ok := strings.CutPrefix(text, tokenPrefix)
	reusable := strings.HasPrefix(text, groupTokenPrefix)
	if reusable {
		rest, ok = strings.CutPrefix(text, groupTokenPrefix)
	}

	node, payload, _ := strings.Cut(rest, ".")
	payload, _, _ = strings.Cut(payload, ".") // See Config.ExtendToken.
	raw, err := base64.RawURLEncoding.DecodeString(payload)
	if !ok || err != nil || len(raw) != len(t.ca)+secretSize || validate.Name("node", node) != nil {
		return t, errors.New("not a complete join token: create one with clustermesh node token")
	}
	return joinToken{node: node, ca: pki.Fingerprint(raw[:len(t.ca)]), secret: raw[len(t.ca):], reusable: reusable}, nil
}

// tokenRecord is the stored part of a node's latest join token.
type tokenRecord struct {
	Node string `json:"node"`
	// Secret is the secret's SHA-256.
	Secret     []byte    `json:"secret"`
	Expires    time.Time `json:"expires"`
	Namespaces []string  `json:"namespaces,omitempty"`
	// Temporary is set in a group token, and passes to its members.
	Temporary Temporary `json:"temporary,omitzero"`
	// User and CSR, its SHA-256, are set once the token is used. Only that CSR may be
	// sent again, in case the response was lost.
	User string `json:"user,omitempty"`
	CSR  []byte `json:"csr,omitempty"`
}

func digest(data []byte) []byte {
	sum := sha256.Sum256(data)
	return sum[:]
}

// checkTokenRequest returns the token's lifetime, and the terms of a group token's members.
func checkTokenRequest(r api.JoinTokenRequest) (ttl time.Duration, terms Temporary, err error) {
	usual := defaultTokenTTL
	longest := maxTokenTTL
	if r.Reusable {
		usual = defaultGroupTokenTTL
		longest = maxGroupTokenTTL
		terms = Temporary{Token: r.Node, Seconds: cmp.Or(r.RemoveAfterSeconds, defaultRemoveAfter)}
	}
	ttl = cmp.Or(time.Duration(r.TTLSeconds)*time.Second, usual)

	invalid := validate.Name("node", r.Node)
	for _, namespace := range r.Namespaces {
		invalid = cmp.Or(invalid, validate.Name("namespace", namespace))
	}
	switch {
	case invalid != nil:
		err = api.Invalid("%v", invalid)
	case ttl < minTokenTTL || ttl > longest:
		err = api.Invalid("a join token's lifetime must be from %s to %s", minTokenTTL, longest)
	case len(r.Namespaces) > maxNamespaces:
		err = api.Invalid("a node can be limited to at most %d namespaces", maxNamespaces)
	case !r.Reusable && r.RemoveAfterSeconds != 0:
		err = api.Invalid("only the members of a reusable token are removed when they are down")
	case r.Reusable && (terms.Seconds < minRemoveAfter || terms.Seconds > maxRemoveAfter):
		err = api.Invalid("a member must be removed after %s to %s", minRemoveAfter*time.Second, maxRemoveAfter*time.Second)
	}
	return ttl, terms, err
}

// CreateToken returns a join token for a node, or a group token, and invalidates the
// previous one of that name.
func (s *Service) CreateToken(ctx context.Context, r api.JoinTokenRequest) (api.JoinToken, error) {
	if s.Nodes != nil {
		return api.JoinToken{}, api.Invalid("a Kubernetes node needs no join token: its agent authenticates with its ServiceAccount token")
	}
	ttl, terms, err := checkTokenRequest(r)
	if err != nil {
		return api.JoinToken{}, err
	}

	revoked, revision, err := s.current(ctx, r.Node)
	switch {
	case err != nil:
		return api.JoinToken{}, api.Unavailable("%w", err)
	case revoked.active() && !r.Reusable:
		return api.JoinToken{}, api.Conflict("node %s is revoked: run clustermesh node readmit %s first", r.Node, r.Node)
	}

	t := joinToken{node: r.Node, ca: s.Authority.Fingerprint(), secret: make([]byte, secretSize), reusable: r.Reusable}
	rand.Read(t.secret)
	text := t.String()
	if s.ExtendToken != nil {
		if text, err = s.ExtendToken(text); err != nil {
			return api.JoinToken{}, err
		}
	}

	record := tokenRecord{
		Node: r.Node, Secret: digest(t.secret), Expires: s.Now().Add(ttl).UTC(), Namespaces: r.Namespaces, Temporary: terms,
	}
	err = s.Store.Txn(ctx, []kvstore.Condition{{Key: RevokedPrefix + r.Node, Revision: revision}}, []kvstore.Op{put(t.key(), record)})
	if err != nil {
		return api.JoinToken{}, err
	}
	return api.JoinToken{Node: r.Node, Token: text, Expires: record.Expires}, nil
}

// RevokeToken deletes the group token and the join token of a name. Nodes that have joined stay.
func (s *Service) RevokeToken(ctx context.Context, name string) error {
	var ops []kvstore.Op
	for _, key := range []string{groupTokensPrefix + name, tokensPrefix + name} {
		record, revision, err := read[tokenRecord](ctx, s.Store, key)
		if err != nil {
			return err
		}
		if revision != 0 && record.User == "" {
			ops = append(ops, kvstore.Op{Kind: kvstore.OpDelete, Key: key})
		}
	}
	if ops == nil {
		return api.Missing("cluster %s has no valid token %q: see clustermesh node credentials", s.Cluster, name)
	}

	s.Log.Warn("revoking a join token", "name", name)
	return s.Store.Txn(ctx, nil, ops)
}

// presentedToken is a token whose secret has been verified. Node is the bearer.
type presentedToken struct {
	tokenRecord
	key      string
	revision int64
}

func (s *Service) verifyToken(ctx context.Context, bearer string) (*presentedToken, error) {
	text, node, _ := strings.Cut(bearer, "/")
	t, err := parseToken(text)
	if err == nil && t.reusable {
		err = validate.Name("node", node)
	}
	if err != nil {
		return nil, denied("%v", err)
	}

	record, revision, err := read[tokenRecord](ctx, s.Store, t.key())
	switch {
	case err != nil:
		return nil, err
	case subtle.ConstantTimeCompare(record.Secret, digest(t.secret)) != 1:
		return nil, denied("the join token is unknown or revoked, or a newer one has replaced it: create one with %s", t.renewal())
	case s.Now().After(record.Expires):
		return nil, denied("the join token expired at %s: create one with %s", record.Expires.Format(time.RFC3339), t.renewal())
	}

	if t.reusable {
		record.Node = node
	}
	return &presentedToken{record, t.key(), revision}, nil
}

func (t *presentedToken) reusable() bool { return t != nil && t.Temporary.applies() }

func (t *presentedToken) usableFor(csr string) error {
	if t.User != "" && !bytes.Equal(t.CSR, digest([]byte(csr))) {
		return denied("the join token has been used; if that was not this machine, run clustermesh node revoke %s", t.Node)
	}
	return nil
}

func (t *presentedToken) unchanged() kvstore.Condition {
	return kvstore.Condition{Key: t.key, Revision: t.revision}
}

func (t *presentedToken) spend(user, csr string) []kvstore.Op {
	if t.reusable() {
		return nil
	}
	spent := t.tokenRecord
	spent.User, spent.CSR = user, digest([]byte(csr))
	return []kvstore.Op{put(t.key, spent)}
}

// abandon removes a node whose join has failed, and makes its token valid again.
func (s *Service) abandon(ctx context.Context, node string) error {
	g, _, err := read[Grant](ctx, s.Store, grantsPrefix+node)
	if err != nil {
		return err
	}
	if err := s.removeCaller(ctx, node); err != nil {
		return err
	}

	record, revision, err := read[tokenRecord](ctx, s.Store, tokensPrefix+node)
	if err != nil || record.User == "" || record.User != g.User {
		return err
	}
	record.User = ""
	record.CSR = nil
	s.Log.Warn("a join was rolled back, so its token is valid again", "node", node)
	return s.Store.CompareAndSwap(ctx, tokensPrefix+node, revision, encode(record))
}
