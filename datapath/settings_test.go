package datapath_test

import (
	"os"
	"path/filepath"
	"testing"
)

// The pinned frontends may be older than the settings map. An agent that did not derive
// the flags would skip the node ports until it rewrites a frontend.
func TestNodePortsSurviveWithoutTheSettingsMap(t *testing.T) {
	t.Parallel()
	m := newOutsideMesh(t, options{}, 1)
	n := m.nodes[0]
	client := newClient(t, m)
	n.openOutside(n.nodePort(), false, n.addPod(300).serveIdentify())
	_, open := client.ask(t, "tcp", n.nodePort())
	defer open.Close()

	must(t, os.Remove(filepath.Join(n.config.PinDir, "programs", "connections", "conn_settings")))
	n.restart()

	exchange(t, open, 1<<16)
	_, fresh := client.ask(t, "tcp", n.nodePort())
	fresh.Close()
}
