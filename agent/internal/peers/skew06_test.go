package peers

import (
	"testing"
	"time"

	"causeway/clustermesh/peering"
	"causeway/identity"
	"causeway/observe/api"
)

func TestPeerReportsThatItCannotReadOurEtcd(t *testing.T) {
	p := &Peers{cfg: Config{Self: identity.NodeName{Cluster: "east", Node: "node1"}}}
	for name, test := range map[string]struct {
		remote peering.Report
		want   string
	}{
		"current":       {peering.Report{Problems: []string{"reworded"}, Code: api.CodeEtcdUnreadable}, api.CodeEtcdUnreadable},
		"0.6.0":         {peering.Report{Problems: []string{"etcd of cluster east: refused"}}, api.CodeEtcdUnreadable},
		"another fault": {peering.Report{Problems: []string{"clock: cluster east is ahead"}}, ""},
	} {
		path := p.inboundPath(&Channel{Cluster: "west"}, report{remote: test.remote, lastResponse: time.Now()})
		if path.Code != test.want {
			t.Errorf("%s: got the code %q, want %q", name, path.Code, test.want)
		}
	}
}
