package gatewaycheck

import (
	"slices"
	"testing"

	"causeway/internal/dev/testenv/fuzzdoc"
)

func FuzzFiles(f *testing.F) {
	fuzzdoc.Run(f, []string{
		ingress("web", "nginx", "@auth-type: basic, @auth-secret: users, @rewrite-target: /$1"),
		ingress("web", "nginx", "") + nginxInstallation, envoyConfig("web", "", ""), "\xff\xfek\x00:\x00",
		`{"apiVersion":"networking.k8s.io/v1","kind":"IngressList","items":[{"metadata":{"name":"a"}}]}`,
		route("web", "name: edge", "") + foreignPolicy("SecurityPolicy", "kind: HTTPRoute, name: web", "jwt: {}"),
		object("HTTPRoute", "web", "parentRefs: [{name: edge}], rules: [{sessionPersistence: {sessionName: s}, "+
			"backendRefs: [{group: multicluster.x-k8s.io, kind: ServiceImport, name: web, port: 80}]}]"),
	}, func(t *testing.T, text []byte) {
		for _, o := range checkText(t, string(text)).Objects {
			if !slices.Contains(Verdicts, o.Verdict) || o.Source == "" {
				t.Errorf("no verdict or source in %+v", o)
			}
		}
	})
}
