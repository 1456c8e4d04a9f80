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
	}, func(t *testing.T, text []byte) {
		for _, o := range checkText(t, string(text)).Objects {
			if !slices.Contains(Verdicts, o.Verdict) || o.Source == "" {
				t.Errorf("no verdict or source in %+v", o)
			}
		}
	})
}
