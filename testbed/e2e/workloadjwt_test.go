package e2e

import (
	"encoding/json"
	"net/url"
	"os"
	"path/filepath"
	"strings"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"
)

// waitJWT waits until each pod accepts the other's JWT-SVID.
func (p spiffePair) waitJWT() {
	p.Helper()
	for _, ends := range [][2]spiffeApp{{p.west, p.east}, {p.east, p.west}} {
		from := ends[0]
		to := ends[1]
		p.eventually(to.cluster+" accepts a JWT-SVID of "+from.cluster, func() string {
			token := p.ask(from, "/jwt?audience=shop")
			if got := p.ask(to, "/validate?audience=shop&token="+url.QueryEscape(token)); got != from.id {
				return got + "; the token is " + token
			}
			return ""
		})
	}
}

// wantOIDC checks that east's controller, which get queries, serves the
// keys that "svid oidc" wrote to dir, and that they verify east's JWT-SVID.
func (p spiffePair) wantOIDC(issuer, dir string, get func(path string) string) {
	p.Helper()
	written, err := os.ReadFile(filepath.Join(dir, "keys"))
	if err != nil {
		p.Fatal(err)
	}
	p.eventually("the Service causeway-oidc", func() string {
		discovery := get("/.well-known/openid-configuration")
		keys := get("/keys")
		if !strings.Contains(discovery, `"`+issuer+`/keys"`) || keys != string(written) {
			return discovery + "\n" + keys
		}
		return ""
	})
	var keys jose.JSONWebKeySet
	var claims jwt.Claims
	token, err := jwt.ParseSigned(p.ask(p.east, "/jwt?audience=vault"), []jose.SignatureAlgorithm{jose.RS256})
	if err == nil {
		err = json.Unmarshal(written, &keys)
	}
	if err == nil {
		err = token.Claims(keys, &claims)
	}
	if err != nil || claims.Issuer != issuer || claims.Subject != p.east.id {
		p.Errorf("claims %+v: %v", claims, err)
	}
}
