package routing

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"causeway/internal/l4"
	"causeway/lb"
)

var shopHTTP = ServicePort{Service: lb.Name{Namespace: "default", Name: "shop"}, Port: "http"}

// accessWith returns the access controls of a row of shop, given as JSON fields.
func accessWith(t *testing.T, fields string) lb.Access {
	t.Helper()
	row := &Route{Parents: []Parent{{Service: shopHTTP}}}
	if err := json.Unmarshal([]byte("{"+fields+"}"), row); err != nil {
		t.Fatalf("%s: %v", fields, err)
	}
	return AccessOf(shopHTTP.Service, slices.Values([]*Route{row}))
}

// published returns west's declaration of shop.
func published(access lb.Access) lb.Service {
	s := lb.Service{
		Cluster: "west", Name: shopHTTP.Service, Global: true, Shared: true,
		Ports: []lb.ServicePort{{Name: "http", Protocol: l4.TCP, Port: 80}},
	}
	return s.WithControls(func(lb.Name) lb.Access { return access })
}

func isWithheld(west lb.Service, east lb.Access) bool {
	return len(lb.ServiceView{Self: "east", Declared: []lb.Service{west}, Access: east}.Withheld()) > 0
}

func TestPeersNeedSettingsAsStrict(t *testing.T) {
	filter := func(kind, settings string) string { return fmt.Sprintf(`"filters": [{%q: {%s}}]`, kind, settings) }
	rate := func(more string) string { return filter("rateLimit", `"per": 1000000000, "requests": 10`+more) }
	jwt := func(provider, more string) string {
		return filter("jwt", `"providers": [{"issuer": "a", "url": "https://a.test/keys"`+provider+`}]`+more)
	}
	rule := func(path string) string {
		return `"rules": [{"matches": [{"pathType": "prefix", "path": "` + path + `"}], ` + filter("basicAuth", "") + `}]`
	}
	andOpen := func(rules, path string) string {
		return strings.TrimSuffix(rules, "]") + `, {"matches": [{"pathType": "prefix", "path": "` + path + `"}]}]`
	}
	cidrs := func(n int) (list string) {
		for i := range n {
			list += fmt.Sprintf(`"10.%d.%d.0/24",`, i/256, i%256)
		}
		return filter("sources", `"deny": [`+strings.TrimSuffix(list, ",")+`]`)
	}

	for name, c := range map[string]struct {
		strict, weak string
		// unordered is set if neither is as strict as the other.
		unordered bool
	}{
		"allowed range":   {filter("sources", `"allow": ["10.1.0.0/16"]`), filter("sources", `"allow": ["10.0.0.0/8"]`), false},
		"denied range":    {filter("sources", `"deny": ["10.0.0.0/8"]`), filter("sources", `"deny": ["10.1.0.0/16"]`), false},
		"allow over deny": {filter("sources", `"allow": ["10.1.0.0/16"]`), filter("sources", `"deny": ["10.2.0.0/16"]`), false},
		"long lists":      {cidrs(2001), cidrs(2000), true},

		"rate":           {rate(""), rate(`, "requests": 11`), false},
		"period":         {rate(`, "requests": 100, "per": 60000000000`), rate(""), false},
		"burst":          {rate(""), rate(`, "burst": 5`), false},
		"exempt clients": {rate(""), rate(`, "exempt": ["10.0.0.0/8"]`), false},
		"one counter":    {rate(`, "shared": true`), rate(""), false},
		"by a header":    {rate(""), rate(`, "header": "user"`), true},
		"connections":    {filter("connectionLimit", `"connections": 5, "requests": 5`), filter("connectionLimit", `"requests": 5`), false},

		"preflights":     {filter("basicAuth", ""), filter("basicAuth", `"passPreflights": true`), false},
		"optional token": {jwt("", ""), jwt("", `, "optional": true`), false},
		"any audience":   {jwt(`, "audiences": ["shop"]`, ""), jwt("", ""), false},
		"claims":         {jwt(`, "require": {"role": ["admin"]}`, ""), jwt(`, "require": {"role": ["admin", "guest"]}`, ""), false},
		"second issuer":  {jwt("", ""), jwt(`}, {"issuer": "b", "url": "https://b.test/keys"`, ""), false},
		"other keys":     {jwt("", ""), jwt(`, "url": "https://test.test/keys"`, ""), true},
		"certificate":    {filter("clientCertificate", `"sans": ["a"]`), filter("clientCertificate", ""), false},
		"other server":   {filter("auth", `"url": "http://a/admins"`), filter("auth", `"url": "http://a/all"`), true},

		"part of the paths":     {rule("/"), rule("/admin"), false},
		"an exception":          {rule("/"), andOpen(rule("/"), "/admin"), false},
		"an exception for ours": {rule("/admin"), andOpen(rule("/"), "/admin"), true},
		"one of the backends":   {rule("/"), `"rules": [{"backends": [{}, {` + filter("basicAuth", "") + `}]}]`, false},
		"other paths":           {rule("/admin"), rule("/cart"), true},
	} {
		strict := accessWith(t, c.strict)
		weak := accessWith(t, c.weak)
		if isWithheld(published(strict), strict) || isWithheld(published(weak), weak) {
			t.Errorf("%s: equal settings were rejected", name)
		}
		if !isWithheld(published(strict), weak) {
			t.Errorf("%s: weaker settings passed", name)
		}
		if got := isWithheld(published(weak), strict); got != c.unordered {
			t.Errorf("%s: with stricter settings, withheld is %t", name, got)
		}
	}

	if isWithheld(published(accessWith(t, rule("/admin"))), accessWith(t, andOpen(rule("/admin"), "/"))) {
		t.Error("an open rule for other paths made the settings weaker")
	}
}

func TestSettingsOfOtherReleases(t *testing.T) {
	access := accessWith(t, `"filters": [{"basicAuth": {}}]`)
	for settings, withheld := range map[lb.ControlSettings]bool{
		"": false, "[": true, `[{"kind": "basicAuth", "anyOf": [{"later": 1}]}]`: true,
	} {
		west := published(access)
		west.Ports[0].ControlSettings = settings
		if got := isWithheld(west, access); got != withheld {
			t.Errorf("%q: withheld is %t", settings, got)
		}
	}
}

func TestPublishedSettingsDependOnNoSecret(t *testing.T) {
	const rules = `"rules": [{"matches": [{"headers": [{"name": "key", "value": "%[1]s"}]}], "filters": [
		{"auth": {"url": "https://ann:%[1]s@auth.test/check?key=%[1]s", "headers": [{"name": "key", "value": "%[1]s"}]}},
		{"externalAuth": {"addHeaders": [{"name": "key", "value": "%[1]s"}], "context": {"key": "%[1]s"}}},
		{"jwt": {"providers": [{"issuer": "a", "url": "https://ann:%[1]s@a.test/keys?key=%[1]s"}]}},
		{"basicAuth": {"users": {"name": "%[1]s"}}}]}]`
	one := lb.EncodeService(published(accessWith(t, fmt.Sprintf(rules, "one"))))
	other := lb.EncodeService(published(accessWith(t, fmt.Sprintf(rules, "other"))))

	if string(one) != string(other) || !strings.Contains(string(one), "controlSettings") {
		t.Errorf("want equal settings, got:\n%s\n%s", one, other)
	}
}
