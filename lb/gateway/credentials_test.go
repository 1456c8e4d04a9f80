package gateway

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/lb/routing"
)

const (
	annsHash = "$apr1$saltsalt$qYpLAVWkBvXFyDme7.oc1/"
	bobsHash = "{SHA}2oguq15ANCGsJCWKX31fllwpyEk="
)

// resolving returns a translator that calls do for each Namespace.
func resolving(do func(*run)) *Translator {
	jobs := append(commonJobs(), job{stage: stageRoutes, kind: "Namespace", do: func(r *run, _ routing.ID) { do(r) }})
	t := New(Config{})
	t.graph = newGraph(jobs)
	return t
}

func TestPasswordRowsFollowTheirSecret(t *testing.T) {
	var keys []string
	var problem error
	translator := resolving(func(r *run) {
		var id routing.ID
		route := &routing.Route{ID: named("HTTPRoute web")}
		id, problem = r.refs().passwords("app", "staff", keys...)
		if problem == nil {
			route.Filters = []routing.Filter{{BasicAuth: &routing.BasicAuth{Users: id}}}
		}
		_ = r.row(routing.Change{Route: route})
	})
	step := func(data, want string, from ...string) {
		t.Helper()
		if !slices.Equal(from, keys) {
			keys = from
			translator.Put(manifest(t, "Namespace app:"))
		}
		if data != "" {
			translator.Put(manifest(t, "Secret staff: stringData: {"+data+"}"))
		}
		var got []string
		for _, c := range translator.Flush(time.Time{}).Rows {
			switch {
			case c.Gone != nil:
				got = append(got, "-"+c.Gone.ID.Name)
			case c.Users != nil:
				got = append(got, fmt.Sprint(c.Users.ID.Name, c.Users.Hashes))
			default:
				got = append(got, "route")
			}
		}
		if problem != nil {
			got = append(got, problem.Error())
		}
		if text := strings.Join(got, ", "); !strings.HasPrefix(text, want) || strings.Contains(text, "hunter2") {
			t.Errorf("with {%s}: got %q, want %q", data, text, want)
		}
	}
	file := []string{".htpasswd", "auth"}
	step("", "route, Secret app/staff does not exist", file...)
	step("other: x", "Secret app/staff has no entry .htpasswd or auth", file...)
	step("auth: 'ann:"+annsHash+"'", "staff/authmap[ann:"+annsHash+"], route", file...)
	step("auth: 'bob:"+bobsHash+"'", "staff/authmap[bob:"+bobsHash+"]", file...)
	step("auth: 'bob:hunter2'", "route, -staff/auth, entry auth of Secret app/staff is not an htpasswd file: line 1", file...)
	step("bob: '"+bobsHash+"', note: hunter2", "staffmap[bob:"+bobsHash+"], route", "")
	step("bob: $1$hunter2", "route, -staff, Secret app/staff is not a map of users to password hashes: entry bob", "")
}

func TestJWKSHasOnlyPublicKeys(t *testing.T) {
	// The example key of RFC 8037, A.1.
	const public = `"crv":"Ed25519","x":"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"`
	const private = `{"keys":[{"kty":"OKP",` + public + `,"d":"nWGxne_9WmC6hEr0kuwsxERJxWl7MmkZcDusAxyuf2A"}]}`
	for object, want := range map[string]string{
		"Secret keys: stringData: {jwks: '" + private + "'}":                         `{"keys":[{"kty":"OKP",` + public + `}]}`,
		"ConfigMap keys: data: {jwks: '" + private + "'}":                            `{"keys":[{"kty":"OKP",` + public + `}]}`,
		"ConfigMap keys: data: {other: x}":                                           "ConfigMap app/keys has no entry jwks",
		`Secret keys: stringData: {jwks: '{"keys":[{"kty":"oct","k":"c2VjcmV0"}]}'}`: "entry jwks of Secret app/keys: the JWKS has a symmetric key",
	} {
		var got string
		o := manifest(t, object)
		translator := resolving(func(r *run) {
			var err error
			if got, err = r.refs().jwks(idOf(o), "jwks"); err != nil {
				got = err.Error()
			}
		})
		translator.Put(manifest(t, "Namespace app:"))
		translator.Put(o)
		translator.Flush(time.Time{})
		if !strings.HasPrefix(got, want) {
			t.Errorf("%s: got %s, want %s", object, got, want)
		}
	}
}
