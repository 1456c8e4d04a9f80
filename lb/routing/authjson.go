package routing

import (
	"encoding/json"
	"slices"
	"strings"
)

// encodedFilter is the stored form of a [Filter]. An [Auth] or [ExternalAuth] with more than
// the basic settings has another name. A reader that does not know that name responds
// with 500, instead of asking the authorization server a different question.
type encodedFilter struct {
	filterFields
	ExtendedAuth         *Auth         `json:"extendedAuth,omitempty"`
	ExtendedExternalAuth *ExternalAuth `json:"extendedExternalAuth,omitempty"`
}

// filterFields is a Filter without its methods.
type filterFields Filter

// MarshalJSON implements [json.Marshaler].
func (f Filter) MarshalJSON() ([]byte, error) {
	e := encodedFilter{filterFields: filterFields(f)}
	if f.Auth != nil && f.Auth.extended() {
		e.Auth, e.ExtendedAuth = nil, f.Auth
	}
	if f.ExternalAuth != nil && len(f.ExternalAuth.VariableHeaders) > 0 {
		e.ExternalAuth, e.ExtendedExternalAuth = nil, f.ExternalAuth
	}
	return json.Marshal(e)
}

// UnmarshalJSON implements [json.Unmarshaler].
func (f *Filter) UnmarshalJSON(data []byte) error {
	var e encodedFilter
	err := json.Unmarshal(data, &e)
	*f = Filter(e.filterFields)
	if e.ExtendedAuth != nil {
		f.Auth = e.ExtendedAuth
	}
	if e.ExtendedExternalAuth != nil {
		f.ExternalAuth = e.ExtendedExternalAuth
	}
	return err
}

// basicVariables are those that a basic Auth may use, but not in braces.
var basicVariables = []string{"scheme", "host", "http_host", "request_uri", "escaped_request_uri"}

// extended reports whether access may depend on a setting beyond the basic
// ones. The URL to return to after signing in is not one.
func (a *Auth) extended() bool {
	matters := func(h Header) bool { return !strings.EqualFold(h.Name, "x-auth-request-redirect") }
	extended := len(a.RenamedHeaders) > 0 || slices.ContainsFunc(a.Headers, matters) || strings.Contains(a.URL, "${")
	Expand(a.URL, func(name string) string {
		extended = extended || !slices.Contains(basicVariables, name)
		return ""
	})
	return extended
}
