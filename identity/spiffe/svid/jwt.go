package svid

import (
	"context"
	"crypto"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"
)

// jwtAlgorithm is the only one that OpenID Connect requires verifiers to support.
const jwtAlgorithm = jose.RS256

// Limits of a JWT-SVID. A token is a bearer credential and cannot be revoked.
const (
	DefaultJWTTTL    = 5 * time.Minute
	maxJWTTTL        = time.Hour
	maxAudiences     = 8
	maxAudienceBytes = 512
)

// ErrNoJWT means that the authority issues only X.509 SVIDs.
var ErrNoJWT = errors.New("this cluster issues no JWT-SVIDs: its controller or clustermesh kvstore runs without --trust-domain")

// JWTConfig configures JWT-SVIDs.
type JWTConfig struct {
	// Store holds the signing keys. If it is nil, no JWT-SVIDs are issued.
	Store Store
	// TTL is a token's lifetime. Zero means DefaultJWTTTL.
	TTL time.Duration
	// Issuer is the iss claim, which is omitted if this is empty.
	Issuer string
	// Listen, if valid, is where OIDC discovery is served.
	Listen netip.AddrPort
}

// JWTSettings is a [JWTConfig] as users write it. All fields are optional.
type JWTSettings struct{ TTL, Issuer, Listen string }

// JWTFlags names the settings on a command line.
var JWTFlags = JWTSettings{TTL: "--jwt-ttl", Issuer: "--jwt-issuer", Listen: "--oidc-listen"}

// Parse returns a configuration without a Store. Errors call the settings by names.
func (s JWTSettings) Parse(names JWTSettings) (cfg JWTConfig, err error) {
	if s.TTL != "" {
		cfg.TTL, err = time.ParseDuration(s.TTL)
		if err != nil || cfg.TTL < minTTL || cfg.TTL > maxJWTTTL {
			return cfg, fmt.Errorf("%s: %q is not a duration from 10s to 1h", names.TTL, s.TTL)
		}
	}
	cfg.Issuer = s.Issuer
	if s.Issuer != "" {
		if err := checkIssuerURL(s.Issuer); err != nil {
			return cfg, fmt.Errorf("%s %q: %w", names.Issuer, s.Issuer, err)
		}
	}
	if s.Listen == "" {
		return cfg, nil
	}
	if s.Issuer == "" {
		return cfg, fmt.Errorf("%s requires %s", names.Listen, names.Issuer)
	}
	address := s.Listen
	if address[0] == ':' {
		address = "0.0.0.0" + address // Go listens on both IP families.
	}
	cfg.Listen, err = netip.ParseAddrPort(address)
	if err != nil || cfg.Listen.Port() == 0 {
		return cfg, fmt.Errorf("%s %q: want IP:PORT or :PORT", names.Listen, s.Listen)
	}
	return cfg, nil
}

// CheckAudiences rejects audiences for which no JWT-SVID is issued.
func CheckAudiences(audiences []string) error {
	if len(audiences) == 0 || len(audiences) > maxAudiences {
		return fmt.Errorf("the request has %d audiences; want 1 to %d", len(audiences), maxAudiences)
	}
	for _, audience := range audiences {
		if audience == "" || len(audience) > maxAudienceBytes || !utf8.ValidString(audience) {
			return fmt.Errorf("audience %.64q: want 1 to %d bytes of UTF-8", audience, maxAudienceBytes)
		}
	}
	return nil
}

// SignJWT implements [Authority].
func (i *Issuer) SignJWT(_ context.Context, pod Pod, audiences []string) (string, error) {
	if i.cfg.JWT.Store == nil {
		return "", ErrNoJWT
	}
	id, err := i.ID(pod)
	if err != nil {
		return "", err
	}
	if err := CheckAudiences(audiences); err != nil {
		return "", fmt.Errorf("%w: %w", ErrDenied, err)
	}
	key, err := i.jwt.signingKey()
	if err != nil {
		return "", err
	}
	signer, err := jose.NewSigner(
		jose.SigningKey{Algorithm: jwtAlgorithm, Key: jose.JSONWebKey{Key: key.private, KeyID: key.id}},
		new(jose.SignerOptions).WithType("JWT"))
	if err != nil {
		return "", err
	}
	now := i.cfg.Now()
	ttl := i.cfg.JWT.TTL
	if ttl == 0 {
		ttl = DefaultJWTTTL
	}
	return jwt.Signed(signer).Claims(jwt.Claims{
		Issuer: i.cfg.JWT.Issuer, Subject: id.String(), Audience: audiences,
		IssuedAt: jwt.NewNumericDate(now), Expiry: jwt.NewNumericDate(now.Add(ttl)),
	}).Serialize()
}

// KeySet returns keys as a JWKS, ordered so that equal keys give equal bytes.
func KeySet(keys map[string]crypto.PublicKey) jose.JSONWebKeySet {
	set := jose.JSONWebKeySet{Keys: []jose.JSONWebKey{}}
	for _, id := range slices.Sorted(maps.Keys(keys)) {
		set.Keys = append(set.Keys, jose.JSONWebKey{Key: keys[id], KeyID: id})
	}
	return set
}
