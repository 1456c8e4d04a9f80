package helmvalues

import (
	"fmt"
	"testing"
)

func TestPhrasesFollowTheInstaller(t *testing.T) {
	sentinel := Errorf("see %s", Name("etcd-tolerations"))
	for _, c := range []struct {
		phrase    any
		cli, helm string
	}{
		{Name("route-by-address"), "--route-by-address", "routeByAddress"},
		{Name("namespace"), "--namespace", "--namespace"}, // Helm has the same flag.
		{Setting("vxlan-port", 4799), "--vxlan-port 4799", "vxlanPort=4799"},
		{Setting("route-by-address", true), "--route-by-address", "routeByAddress=true"},
		{Setting("check", false), "--check=false", "setup.check=false"},
		{Pass(Setting("mode", "chained")), "pass --mode chained", "set mode=chained"},
		{PassWith("pod-cidr"), "pass --pod-cidr with", "set podCIDRs to"},
		{Either("pass", "set"), "pass", "set"},
		{Reapply(), "run clustermesh upgrade", "run helm upgrade"},
		{sentinel, "see --etcd-tolerations", "see etcd.tolerations"},
	} {
		restore := WordForChart()
		if got := fmt.Sprint(c.phrase); got != c.helm {
			t.Errorf("the setup Job says %q, want %q", got, c.helm)
		}

		restore()
		if got := fmt.Sprint(c.phrase); got != c.cli {
			t.Errorf("the CLI says %q, want %q", got, c.cli)
		}
	}
}
