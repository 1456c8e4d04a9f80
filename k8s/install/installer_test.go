package install

import (
	"testing"

	"causeway/internal/version"
	"causeway/k8s/install/options"
)

func TestInstallerFollowsTheImage(t *testing.T) {
	const previous = annotationInstaller + ": '" + version.Previous + "'"
	for name, c := range map[string]struct {
		annotations, image string
		settings           Settings
		want               string
	}{
		"an upgrade":                {previous, "new", Settings{ImageVersion: version.Development}, version.Development},
		"an unverified image":       {previous, "new", Settings{}, UnknownVersion},
		"this version's tag":        {previous, "new:" + version.ImageTag(), Settings{}, version.Number},
		"a change of options":       {previous, "old", Settings{}, version.Previous},
		"the old image in a mirror": {previous, "mirror/old", Settings{ImageVersion: version.Previous}, version.Previous},
		"an unmarked DaemonSet":     {"", "old", Settings{}, UnknownVersion},
	} {
		cluster := clusterOf(t, map[string]string{
			AgentName: "{apiVersion: apps/v1, kind: DaemonSet, metadata: {annotations: {" + c.annotations +
				"}}, spec: {template: {spec: {containers: [{image: old}]}}}}",
		})

		o := options.Options{Namespace: DefaultNamespace, Image: c.image}
		if got := cluster.installerOf(t.Context(), o, c.settings); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
