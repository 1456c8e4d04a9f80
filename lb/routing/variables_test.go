package routing

import (
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"testing"
)

func TestExpand(t *testing.T) {
	for text, want := range map[string][2]string{
		"plain":                      {"plain", ""},
		"$scheme://$host$uri?a":      {"<$scheme>://<$host><$uri>?a", ""},
		"${host}name $http_x_user":   {"<$host>name <$http_x_user>", ""},
		"$hostname $upstream_status": {"<$hostname> <$upstream_status>", "$hostname"},
		"${host":                     {"<$>{host", "$"},
		"${http_a b} $cookie_":       {"<$http_a b> <$cookie_>", "$http_a b"},
	} {
		got := [2]string{Expand(text, func(name string) string { return "<$" + name + ">" }), UnknownVariable(text)}
		if got != want {
			t.Errorf("%s: got %q, want %q", text, got, want)
		}
	}
}

func TestExtendedAuthIsStoredUnderItsOwnName(t *testing.T) {
	for _, tc := range []struct {
		auth  Auth
		basic bool
	}{
		{Auth{URL: "http://a/?u=$scheme$host$escaped_request_uri", SignIn: "/$request_method"}, true},
		{Auth{URL: "http://a/", Headers: []Header{{"X-Auth-Request-Redirect", "/"}}, AlwaysSetCookie: true}, true},
		{Auth{URL: "http://a/?m=$request_method"}, false},
		{Auth{URL: "http://a/${host}"}, false},
		{Auth{URL: "http://a/", Headers: []Header{{"X-Group", "admin"}}}, false},
		{Auth{URL: "http://a/", RenamedHeaders: []Header{{"X-User", "X-Auth-User"}}}, false},
	} {
		sent := Filter{Auth: &tc.auth}
		text, _ := json.Marshal(sent)
		var stored struct{ Auth *struct{} }
		var got Filter
		if json.Unmarshal(text, &stored) != nil || (stored.Auth != nil) != tc.basic {
			t.Errorf("%s has the basic name: want %v", text, tc.basic)
		}
		if json.Unmarshal(text, &got) != nil || !reflect.DeepEqual(got, sent) {
			t.Errorf("%s decodes to %+v", text, got.Auth)
		}
	}
}

func TestVariableHeadersAreStoredUnderTheirOwnName(t *testing.T) {
	sent := Filter{ExternalAuth: &ExternalAuth{VariableHeaders: []Header{{"X-Scheme", "${scheme}"}}}}
	text, _ := json.Marshal(sent)
	var stored filterFields
	var got Filter
	if json.Unmarshal(text, &stored) != nil || stored.ExternalAuth != nil {
		t.Errorf("%s has the basic name", text)
	}
	if json.Unmarshal(text, &got) != nil || !reflect.DeepEqual(got, sent) {
		t.Errorf("%s decodes to %+v", text, got.ExternalAuth)
	}
}

func TestUsersRowHidesItsHashes(t *testing.T) {
	row := Change{Users: &Users{ID: ID{KindSecret, "shop", "staff/auth"}, Hashes: map[string]string{"ann": "$1$hash"}}}
	value, _ := row.Encode()
	if got, err := Decode(row.Key().String(), value); err != nil || !reflect.DeepEqual(got, row) {
		t.Errorf("got %v, %v", got, err)
	}
	if text := fmt.Sprintf("%v %+v", row, *row.Users); strings.Contains(text, "$1$") {
		t.Errorf("a log would get %s", text)
	}
}
