package policy

import "testing"

func TestRepeatedSlashesBypassNoHTTPRule(t *testing.T) {
	for _, tc := range []struct {
		expression string
		target     get
		want       bool
	}{
		{"/bucket/.*", "/bucket//key?a=//b", true},
		{"/files/.*/x", "/files/a//x", true},
		{"/files/.*/x", "/files//x", false},
		{"/users/.+", "/users//", false},
		{"/fetch/https://.*", "/fetch/https://example.com", true},
	} {
		rule := HTTP{Path: new(Expression)}
		if err := rule.Path.UnmarshalText([]byte(tc.expression)); err != nil || rule.matches(tc.target) != tc.want {
			t.Errorf("%s for %s: want %t; error %v", tc.expression, tc.target, tc.want, err)
		}
	}
}
