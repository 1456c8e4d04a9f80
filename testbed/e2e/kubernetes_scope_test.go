package e2e

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// A Peering connects with a scope, and edits of it apply without reconnecting.
func testScopedPeering(t *testing.T, k *kube) {
	defer k.deletePeerings()
	dir := t.TempDir()
	m := k.mesh(hiddenName, 1, 1)
	east := m.pods("east")
	west := m.pods("west")
	awaitScope := func(want string) (since string) {
		t.Helper()
		var message string
		k.eventually("east's Peering has the scope "+want, func() string {
			message = k.kubectl("--context", "east", "get", "peering", "west", "-o",
				`jsonpath={.status.conditions[?(@.type=="Ready")].message}`)
			if _, got, _ := strings.Cut(message, ", scope: "); !strings.HasPrefix(message, "connected") || got != want {
				return "its message is: " + message
			}
			return ""
		})
		since, _, _ = strings.Cut(message, ", path")
		return since
	}
	edit := func(spec string) {
		k.kubectl("--context", "east", "patch", "peering", "west", "--type=merge", "-p", `{"spec": `+spec+`}`)
	}

	k.must("connect", "--context", "east", "--to", "west", "--dry-run", "--output-dir", dir,
		"--export", "other", "--import", "none")
	k.kubectl("--context", "east", "apply", "-f", filepath.Join(dir, "east", "peering-west.yaml"))
	k.kubectl("--context", "west", "apply", "-f", filepath.Join(dir, "west", "peering-east.yaml"))
	since := awaitScope("export other; import none")
	m.waitAnswers("east", east...)
	m.waitAnswers("west", west...)
	if out := k.must("peers", "west", "--context", "east"); strings.Contains(out, hiddenName) ||
		!strings.Contains(out, "west can see 1 node") {
		t.Errorf("peers west prints:\n%s", out)
	}
	_, err := k.clustermesh("peers", "set-scope", "west", "--export", "all", "--context", "east")
	if err == nil || !strings.Contains(err.Error(), "kubectl edit peering west") {
		t.Errorf("set-scope for a Peering: %v", err)
	}

	edit(`{"export": ["` + hiddenName + `"]}`)
	awaitScope("export " + hiddenName + "; import none")
	m.waitAnswers("west", slices.Concat(east, west)...)
	m.waitAnswers("east", east...)

	edit(`{"export": [], "import": null}`)
	awaitScope("export none; import none")

	edit(`{"import": ["*"]}`)
	awaitScope("export none; import all")
	m.waitAnswers("west", west...)
	m.waitAnswers("east", east...) // It has west's backends, but is hidden from them.

	edit(`{"export": null, "import": null}`)
	if now := awaitScope(""); now != since {
		t.Errorf("the Peering was %s, and is %s", since, now)
	}
	m.waitAnswers("east", slices.Concat(east, west)...)
	m.waitAnswers("west", slices.Concat(east, west)...)
}
