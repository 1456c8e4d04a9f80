package uiaccess

import (
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"testing"
)

// FuzzProxyUser checks that headers cannot name Kubernetes' own users and groups.
func FuzzProxyUser(f *testing.F) {
	f.Add("", "al", "dev, system:masters,,ops")
	f.Add("system", ":admin", ":masters")
	f.Fuzz(func(t *testing.T, prefix, name, groups string) {
		cfg := Proxy{Addresses: []string{"192.0.2.1"}, GroupsHeader: "Groups", UserPrefix: prefix, GroupPrefix: prefix}
		p, err := newProxy(cfg, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		u, _, err := p.user(&http.Request{RemoteAddr: "192.0.2.1:1", Header: http.Header{p.UserHeader: {name}, "Groups": {groups}}})
		reserved := func(name string) bool { return strings.HasPrefix(name, "system:") }
		if (err != nil) != (name == "" || reserved(prefix+name)) ||
			(err == nil && (u.Username != prefix+name || slices.ContainsFunc(u.Groups[:len(u.Groups)-1], reserved))) {
			t.Errorf("got %+v, %v", u, err)
		}
	})
}
