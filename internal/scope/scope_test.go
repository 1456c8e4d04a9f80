package scope

import (
	"encoding/json"
	"testing"
)

func set(n Namespaces, err error) Namespaces {
	if err != nil {
		panic(err)
	}
	return n
}

func TestNamespaces(t *testing.T) {
	web := set(Only("web", "db", "web"))
	notWeb := set(Except("web"))
	for _, c := range []struct {
		set        Namespaces
		text, json string
		has, lacks []string
	}{
		{Namespaces{}, "all", `null`, []string{"web", ""}, nil},
		{None(), "none", `[]`, nil, []string{"web", ""}},
		{web, "db, web", `["db","web"]`, []string{"db", "web"}, []string{"we", "web2", "db,web", ""}},
		{notWeb, "all except web", `{"except":["web"]}`, []string{"db", "we"}, []string{"web", ""}},
		{web.Intersect(notWeb), "db", `["db"]`, []string{"db"}, []string{"web"}},
		{notWeb.Intersect(web), "db", `["db"]`, []string{"db"}, []string{"web"}},
		{notWeb.Intersect(set(Except("db"))), "all except db, web", `{"except":["db","web"]}`, []string{"a"}, nil},
		{Namespaces{}.Intersect(None()), "none", `[]`, nil, []string{"web"}},
	} {
		encoded, err := json.Marshal(c.set)
		var decoded Namespaces
		if err != nil || json.Unmarshal(encoded, &decoded) != nil || decoded != c.set ||
			string(encoded) != c.json || c.set.String() != c.text {
			t.Errorf("%s: got %q, stored as %s and read as %q: %v", c.text, c.set, encoded, decoded, err)
		}
		for want, names := range map[bool][]string{true: c.has, false: c.lacks} {
			for _, name := range names {
				if c.set.Has(name) != want {
					t.Errorf("%s has %q: got %t", c.text, name, !want)
				}
			}
		}
	}
}

func TestInvalidSetsAreNeverAll(t *testing.T) {
	for _, text := range []string{`["Web"]`, `[""]`, `["a,b"]`, `["*"]`, `"web"`, `{}`, `{"selector":{}}`, `true`} {
		var n Namespaces
		if err := json.Unmarshal([]byte(text), &n); err == nil || n.Has("web") {
			t.Errorf("%s: got %q, %v", text, n, err)
		}
	}
}

func TestImportFollowsExport(t *testing.T) {
	all := Namespaces{}
	a := set(Only("a"))
	ab := set(Only("a", "b"))
	c := set(Only("c"))
	for _, test := range []struct {
		from         Scope
		export, want Namespaces
	}{
		{Scope{}, a, a},
		{Scope{ab, all}, a, a},
		{Scope{ab, ab}, a, a},
		{Scope{a, a}, ab, ab},
		{Scope{a, a}, all, all},
		{Scope{a, c}, ab, c},
		{Scope{all, None()}, a, None()},
		{Scope{None(), None()}, a, None()},
	} {
		if got := test.from.WithExport(test.export); got != (Scope{test.export, test.want}) {
			t.Errorf("%s with the export %s: got %s, want the import %s", test.from, test.export, got, test.want)
		}
	}
}
