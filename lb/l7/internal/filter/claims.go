package filter

import (
	"bytes"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"time"

	josejson "github.com/go-jose/go-jose/v4/json"
	"github.com/go-jose/go-jose/v4/jwt"
	"golang.org/x/net/http/httpguts"

	"causeway/lb/routing"
)

// claims is a token's payload.
type claims map[string]any

// parseClaims also fills in the registered claims. Unlike encoding/json, go-jose's
// decoder rejects duplicates and does not take "ISS" for "iss".
func parseClaims(payload []byte, standard *jwt.Claims) (all claims, _ error) {
	if err := josejson.Unmarshal(payload, standard); err != nil {
		return nil, err
	}
	d := json.NewDecoder(bytes.NewReader(payload))
	d.UseNumber() // A float64 would change a large user ID.
	err := d.Decode(&all)
	return all, err
}

func checkClaims(p *routing.JWTProvider, standard jwt.Claims, all claims, now time.Time) error {
	switch err := standard.ValidateWithLeeway(jwt.Expected{AnyAudience: p.Audiences, Time: now}, clockSkew); {
	case errors.Is(err, jwt.ErrInvalidAudience):
		return errTokenAudience
	case errors.Is(err, jwt.ErrExpired):
		return errTokenExpired
	case err != nil:
		return errTokenEarly
	case p.Expires && standard.Expiry == nil:
		return errTokenEndless
	}
	for name, accepted := range p.Require {
		values := all.values(name)
		if len(values) == 1 && (name == "scope" || name == "scp") {
			values = strings.Fields(values[0]) // RFC 8693, 4.2
		}
		if !slices.ContainsFunc(values, func(v string) bool { return slices.Contains(accepted, v) }) {
			return errTokenClaims
		}
	}
	return nil
}

// find returns a claim, or nil. A name that is not a claim's own is a path, such
// as realm_access.roles. Its steps may have dots too, as in
// kubernetes.io.namespace; the shortest that leads to a value wins.
func (c claims) find(name string) any {
	if value, ok := c[name]; ok {
		return value
	}

	for i := range len(name) {
		if name[i] != '.' {
			continue
		}
		if object, ok := c[name[:i]].(map[string]any); ok {
			if value := claims(object).find(name[i+1:]); value != nil {
				return value
			}
		}
	}
	return nil
}

// values returns a claim as text, or the items of one that is a list.
func (c claims) values(name string) (texts []string) {
	value := c.find(name)
	items, isList := value.([]any)
	if !isList && value != nil {
		items = []any{value}
	}

	for _, item := range items {
		text, isText := item.(string)
		if !isText {
			encoded, _ := json.Marshal(item) // It came from JSON.
			text = string(encoded)
		}
		texts = append(texts, text)
	}
	return texts
}

// header returns a claim as a header's value, or "" if a backend could take that
// for another. A list is joined with commas, so those in its items are escaped.
func (c claims) header(name string) string {
	values := slices.DeleteFunc(c.values(name), func(v string) bool {
		return !httpguts.ValidHeaderFieldValue(v) || v != strings.TrimSpace(v)
	})
	if _, isList := c.find(name).([]any); isList {
		for i := range values {
			values[i] = strings.ReplaceAll(values[i], ",", "%2C")
		}
	}
	return strings.Join(values, ",")
}
