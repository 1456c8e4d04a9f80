package install

import (
	"strings"
	"testing"

	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/jsontree"
	"causeway/k8s/install/internal/sample"
)

func TestNodesNeverPullTheDefaultImage(t *testing.T) {
	for image, never := range map[string]bool{
		"causeway/clustermesh":                         true,
		"causeway/clustermesh:v1.2.3":                  true,
		"causeway/clustermesh:v1@sha256:0":             false,
		"docker.io/causeway/clustermesh:v1":            false,
		"registry.example.com/causeway/clustermesh:v1": false,
	} {
		o := sample.Minimal()
		o.Image = image
		o.Gateway.Enabled = true
		objects, err := Objects(o)
		if err != nil {
			t.Fatal(err)
		}
		rendered, err := renderWith(t, o, "clustersetDNS: {enabled: true}")
		if err != nil {
			t.Fatal(err)
		}
		undo, err := chart.UndoDaemonSet(o, chart.UndoPlan{Purge: true})
		if err != nil {
			t.Fatal(err)
		}
		for name, all := range map[string]any{"CLI": objects, "chart": rendered, "uninstall": undo} {
			text := jsontree.Text(all)
			containers := strings.Count(text, `"image":"`+image+`"`)
			want := 0
			if never {
				want = containers
			}
			if got := strings.Count(text, `"imagePullPolicy":"Never"`); got != want || containers < 3 {
				t.Errorf("%s, %s: %d of %d containers never pull, want %d", image, name, got, containers, want)
			}
		}
	}
}
