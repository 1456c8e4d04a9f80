package kubeadmtest

import (
	_ "embed"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"causeway/testbed/internal/kubeadm"
)

//go:embed flannel.yaml
var flannelManifest string

// InstallFlannel runs Flannel with VXLAN in clusters that have no pod network, and
// waits until their nodes are ready.
func InstallFlannel(t testing.TB, b *kubeadm.Bed, clusters ...string) {
	t.Helper()
	check(t, b.LoadImage(t.Context(), kubeadm.Image{
		Name:       "images.test/flannel:1",
		Entrypoint: []string{"flanneld"},
		Files:      map[string]string{"usr/local/bin/flanneld": buildFlannel(t)},
	}))

	for _, c := range b.Clusters {
		if slices.Contains(clusters, c.Name) {
			check(t, b.Apply(t.Context(), c.Name, strings.ReplaceAll(flannelManifest, "POD_CIDR", c.PodCIDR)))
		}
	}
	for _, cluster := range clusters {
		_, err := b.Kubectl(t.Context(), cluster, "wait", "--for=condition=Ready", "nodes", "--all", "--timeout=5m")
		check(t, err)
	}
}

// omittedBackends matches the imports that testbed/thirdparty/flannel does without.
var omittedBackends = regexp.MustCompile(`(?m)^.*/pkg/backend/(udp|tencentvpc)"$`)

// buildFlannel compiles Flannel's main.go in place of that in testbed/thirdparty/flannel.
func buildFlannel(t testing.TB) string {
	t.Helper()
	goIn := func(dir string, args ...string) string {
		cmd := exec.CommandContext(t.Context(), "go", args...)
		cmd.Dir = dir
		cmd.Env = append(cmd.Environ(), "CGO_ENABLED=0")
		out, err := kubeadm.Output(cmd)
		check(t, err)
		return out
	}
	module := filepath.Join(goIn("", "list", "-m", "-f", "{{.Dir}}"), "testbed", "thirdparty", "flannel")
	upstream := goIn(module, "list", "-f", "{{.Module.Dir}}", "github.com/flannel-io/flannel/pkg/version")

	dir := t.TempDir()
	mainFile := filepath.Join(dir, "main.go")
	source, err := os.ReadFile(filepath.Join(upstream, "main.go"))
	check(t, err)
	check(t, os.WriteFile(mainFile, omittedBackends.ReplaceAll(source, nil), 0o644))

	overlayFile := filepath.Join(dir, "overlay.json")
	overlay, err := json.Marshal(map[string]any{"Replace": map[string]string{"main.go": mainFile}})
	check(t, err)
	check(t, os.WriteFile(overlayFile, overlay, 0o644))

	binary := filepath.Join(dir, "flanneld")
	goIn(module, "build", "-trimpath", "-buildvcs=false", "-ldflags=-s -w", "-overlay", overlayFile, "-o", binary, ".")
	return binary
}
