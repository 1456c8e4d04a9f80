package preflight

import (
	"errors"
	"strings"
	"testing"

	"causeway/identity"
	"causeway/k8s/install/internal/kubetest"
	"causeway/k8s/install/options"
)

func TestPluginsThatCannotBeEncrypted(t *testing.T) {
	with := func(name, container string) Checker {
		return checkerOf(t, map[string]string{"daemonsets": kubetest.DaemonSets(name, container)})
	}
	for want, c := range map[string]Checker{
		"":                   with("aws-node", "args: [--enable-network-policy=true]"),
		"security groups":    with("aws-node", "env: [{name: ENABLE_POD_ENI, value: 'true'}]"),
		"Open vSwitch":       with("antrea-agent", ""),
		"Cilium's WireGuard": withCilium(t, "cilium", "", "", nil),
	} {
		check := func(mode identity.Encryption) error {
			o := options.Options{Mode: options.ModeChained, RouteByAddress: true, Encryption: mode}
			return errors.Join(c.checkEncryption(t.Context(), o), c.CheckCilium(t.Context(), o))
		}
		if err := check(identity.EncryptAll); (err == nil) != (want == "") || (err != nil && !strings.Contains(err.Error(), want)) {
			t.Errorf("got %v, want %q", err, want)
		}
		if err := check(identity.EncryptInterCluster); err != nil {
			t.Errorf("inter-cluster is rejected: %v", err)
		}
	}
}
