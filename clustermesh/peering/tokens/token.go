// Package tokens issues and verifies the single-use tokens with which one cluster joins
// another.
//
// A [Token] is what users copy. A [Store] keeps a [Record] of each in etcd, and the
// guest keys that let its bearer through the transit port.
package tokens

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base32"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fxamacker/cbor/v2"

	"causeway/clustermesh/peering/internal/hostport"
	"causeway/identity/pki"
	"causeway/internal/validate"
)

// Prefix begins a token. The digit is the format version.
const Prefix = "cm1."

// hubTokenPrefix begins a token that has its hub's name in place of endpoints.
const hubTokenPrefix = "cm2."

const (
	maxToken     = 2 << 10 // characters
	SecretSize   = 32      // bytes
	idSize       = 8       // bytes
	checksumSize = 4       // bytes; detects typos, not forgery
)

// Token is a single-use credential that lets one cluster join another. It
// grants nothing once it has been used or has expired.
type Token struct {
	// Mesh and Cluster identify the issuer.
	Mesh    string
	Cluster string
	// ID identifies the token's record in the issuing cluster.
	ID string
	// Secret authenticates the bearer.
	Secret []byte
	// Authority is the fingerprint of the issuing cluster's CA, which
	// authenticates that cluster.
	Authority pki.Fingerprint
	// Endpoints lists the issuer's peering API addresses (host:port).
	Endpoints []string
	Expires   time.Time
	// Transit lists the issuer's transit port (host:port), if it exposes one.
	Transit []string
	// Hub is the cluster through which the issuer is reached. There are then no
	// addresses.
	Hub string
}

// transitMark precedes the transit addresses among a token's endpoints.
const transitMark = "transit.invalid:1"

// SetEndpoints gives the token as many addresses of each kind as fit.
func (t *Token) SetEndpoints(direct, public, transit []string) {
	room := hostport.Max
	t.Transit = transit[:min(len(transit), 3)]
	if len(t.Transit) > 0 {
		room -= len(t.Transit) + 1
	}
	public = hostport.Except(public, direct)
	direct = direct[:min(len(direct), room-min(len(public), room/2))]
	t.Endpoints = slices.Concat(direct, public[:min(len(public), room-len(direct))])
}

// encodedToken is a token's wire form, an array in deterministic CBOR (RFC
// 8949).
type encodedToken struct {
	_         struct{} `cbor:",toarray"`
	Mesh      string
	Cluster   string
	ID        []byte
	Secret    []byte
	Authority []byte
	Endpoints []string
	Expires   int64 // Unix seconds
}

// New returns a token with a new ID and secret. The caller fills in the
// rest.
func New() Token {
	id := make([]byte, idSize)
	secret := make([]byte, SecretSize)
	_, _ = rand.Read(id) // never fails: crypto/rand crashes the program instead
	_, _ = rand.Read(secret)
	return Token{ID: idEncoding.EncodeToString(id), Secret: secret}
}

// idEncoding produces IDs that are easy to read aloud and valid in an etcd key.
var idEncoding = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// checkID rejects a malformed token ID.
func checkID(id string) error {
	raw, err := idEncoding.DecodeString(id)
	if err != nil || len(raw) != idSize || idEncoding.EncodeToString(raw) != id {
		return fmt.Errorf("%.40q is not a token ID: see clustermesh token list", id)
	}
	return nil
}

// String encodes the token as a single line. It contains the secret and must
// never be logged.
func (t Token) String() string {
	id, _ := idEncoding.DecodeString(t.ID)
	prefix := Prefix
	endpoints := t.Endpoints
	if t.Hub != "" {
		prefix = hubTokenPrefix
		endpoints = []string{t.Hub}
	} else if len(t.Transit) > 0 {
		endpoints = slices.Concat(endpoints, []string{transitMark}, t.Transit)
	}
	body, err := tokenEncoding.Marshal(encodedToken{
		Mesh: t.Mesh, Cluster: t.Cluster, ID: id, Secret: t.Secret, Authority: t.Authority[:], Endpoints: endpoints,
		Expires: t.Expires.Unix(),
	})
	if err != nil {
		panic(fmt.Sprintf("peering: a token does not marshal: %v", err)) // strings, bytes and numbers always marshal
	}
	sum := sha256.Sum256(body)
	return prefix + base64.RawURLEncoding.EncodeToString(append(body, sum[:checksumSize]...))
}

// LogValue keeps the secret out of logs.
func (t Token) LogValue() slog.Value {
	return slog.GroupValue(slog.String("id", t.ID), slog.String("cluster", t.Cluster))
}

// Errors from ParseToken. None includes any part of the input.
var (
	errNotAToken = fmt.Errorf(
		"not a token: expected a single line that begins with %q, as printed by clustermesh token create", Prefix)
	errNewToken = errors.New(
		"the token is from a newer Causeway version: upgrade this cluster, or create a token with this version")
	errCorruptToken = errors.New("the token is truncated or mistyped (checksum mismatch): copy the whole line again")
	errWrapped      = errors.New("the token contains whitespace: paste it as one line")
)

var tokenVersion = regexp.MustCompile(`^cm[0-9]{1,3}\.`)

// Parse decodes a token. Errors never contain the secret. It ignores whitespace around the
// token, but not within it.
func Parse(text string) (Token, error) {
	text = strings.TrimSpace(text)
	payload, ours := strings.CutPrefix(text, Prefix)
	hasHub := !ours && strings.HasPrefix(text, hubTokenPrefix)
	if hasHub {
		payload = text[len(hubTokenPrefix):]
		ours = true
	}
	switch {
	case !ours && tokenVersion.MatchString(text):
		return Token{}, errNewToken
	case !ours:
		return Token{}, errNotAToken
	case len(text) > maxToken:
		return Token{}, fmt.Errorf("the token has %d characters, but the maximum is %d: "+
			"copy only the line printed by clustermesh token create",
			len(text), maxToken)
	case strings.ContainsAny(payload, " \t\r\n\v\f"):
		return Token{}, errWrapped
	}
	raw, err := base64.RawURLEncoding.Strict().DecodeString(payload)
	if err != nil || len(raw) <= checksumSize {
		return Token{}, errCorruptToken
	}
	body := raw[:len(raw)-checksumSize]
	sum := sha256.Sum256(raw[:len(raw)-checksumSize])
	if !bytes.Equal(raw[len(body):], sum[:checksumSize]) {
		return Token{}, errCorruptToken
	}
	t, err := decodeToken(body, hasHub)
	if errors.Is(err, errNewToken) {
		return Token{}, err
	} else if err != nil {
		return Token{}, fmt.Errorf("the token was not created by Causeway: %w", err)
	}
	if t.String() != text {
		return Token{}, errors.New("the token was not created by Causeway: non-canonical encoding")
	}
	return t, nil
}

func decodeToken(body []byte, hasHub bool) (Token, error) {
	var e encodedToken
	if err := tokenDecoding.Unmarshal(body, &e); err != nil {
		return Token{}, errors.New("invalid contents") // CBOR errors may quote the secret
	}
	if len(e.ID) != idSize || len(e.Secret) != SecretSize || len(e.Authority) != len(pki.Fingerprint{}) {
		return Token{}, errors.New("its ID, secret or fingerprint has the wrong length")
	}
	if err := validate.Name("cluster", e.Cluster); err != nil {
		return Token{}, err
	}
	if err := CheckMesh(e.Mesh); err != nil {
		return Token{}, err
	}
	var hub string
	if hasHub {
		if len(e.Endpoints) != 1 || validate.Name("cluster", e.Endpoints[0]) != nil {
			return Token{}, errNewToken // This leaves room for other uses of the version.
		}
		hub = e.Endpoints[0]
		e.Endpoints = nil
	} else if err := hostport.CheckList(e.Endpoints); err != nil {
		return Token{}, err
	}
	t := Token{
		Mesh: e.Mesh, Cluster: e.Cluster, ID: idEncoding.EncodeToString(e.ID), Secret: e.Secret, Endpoints: e.Endpoints,
		Authority: pki.Fingerprint(e.Authority), Expires: time.Unix(e.Expires, 0).UTC(), Hub: hub,
	}
	if i := slices.Index(e.Endpoints, transitMark); i > 0 {
		t.Endpoints, t.Transit = e.Endpoints[:i:i], e.Endpoints[i+1:]
	}
	if year := t.Expires.Year(); year < 2000 || year >= 3000 {
		return Token{}, errors.New("its expiry time is invalid")
	}
	return t, nil
}

// CheckMesh rejects mesh names that are unsafe to show in an error.
func CheckMesh(mesh string) error {
	if !meshName().MatchString(mesh) {
		return fmt.Errorf("mesh name %.40q is not 1 to 64 letters, digits and -_.+", mesh)
	}
	return nil
}

var meshName = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^[A-Za-z0-9._+-]{1,64}$`) })

// Encoding is deterministic and decoding is strict, so that a token has exactly
// one text form.
var tokenEncoding, tokenDecoding = tokenModes()

func tokenModes() (cbor.EncMode, cbor.DecMode) {
	enc, err := cbor.CoreDetEncOptions().EncMode()
	if err != nil {
		panic(err)
	}
	dec, err := cbor.DecOptions{
		DupMapKey: cbor.DupMapKeyEnforcedAPF, IndefLength: cbor.IndefLengthForbidden, TagsMd: cbor.TagsForbidden,
		UTF8: cbor.UTF8RejectInvalid, MaxArrayElements: 16, MaxMapPairs: 16, MaxNestedLevels: 4,
	}.DecMode()
	if err != nil {
		panic(err)
	}
	return enc, dec
}
