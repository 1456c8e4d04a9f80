package nodenet

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestCNIConfigurationHasNoCredentials(t *testing.T) {
	dir := t.TempDir()
	for name, content := range map[string]string{
		"10-calico.conflist": `{"plugins": [{"type": "calico", "policy": {"k8s_auth_token": "hunter2"},
			"etcd_endpoints": "https://root:hunter2@etcd:2379"}, {"type": "portmap"}]}`,
		"20-broken.conf":    `{"password": "hunter2"`,
		"calico-kubeconfig": "token: hunter2",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	var bundle strings.Builder
	describeCNI(dir, func(name string, data []byte, err error) { fmt.Fprintf(&bundle, "%s: %s %v\n", name, data, err) })

	for text, want := range map[string]bool{
		`"type": "portmap"`: true, "calico-kubeconfig": true, "not valid JSON": true, "hunter2": false,
	} {
		if strings.Contains(bundle.String(), text) != want {
			t.Errorf("%q should be in the bundle: %t\n%s", text, want, &bundle)
		}
	}
}
