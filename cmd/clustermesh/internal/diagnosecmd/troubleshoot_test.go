package diagnosecmd

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"
	"causeway/observe/diagnose/causes"
)

func TestTroubleshootShowsPendingCheck(t *testing.T) {
	var out bytes.Buffer
	v := &checkView{p: &render.Printer{}, progress: &out, live: true}
	v.waiting(time.Second)
	v.last = "TCP (east → west)"
	v.waiting(6 * time.Second)
	if want := "waiting for the first check, 1.0s so far\nwaiting for the check after TCP (east → west), 6.0s so far\n"; out.String() != want {
		t.Errorf("got %q, want %q", out.String(), want)
	}
}

func TestVerdictRepeatsWhatIsNotInOrder(t *testing.T) {
	warning := causes.Report{Causes: []causes.Cause{{ID: causes.ClusterFailing, Impact: causes.Degraded, Text: "east fails most requests"}}}
	untested := []causes.Step{{What: "connection", OK: true, Skipped: true}}
	failover := &api.Event{Kind: api.EventFailover, Service: "shop/web", To: []string{"west"}}

	for want, d := range map[string]diagnosis{
		"ok": {Report: causes.Report{Causes: []causes.Cause{{Impact: causes.Over, Text: "a pod was restarted"}}}},
		"no check failed, but east fails most requests":     {Report: warning},
		"no check failed, but shop/web failed over to west": {Failover: failover},
		"no check failed, but east fails most requests; and policies do not let this node test a connection": {
			Report: warning, Steps: untested,
		},
		"no check failed, but its traffic is unknown, because the flows could not be read": {Flows: &recentFlows{Error: "timeout"}},
	} {
		var out bytes.Buffer
		d.Service = "shop/web"
		d.decide()
		printDiagnosis(&render.Printer{W: &out}, &d)
		if !d.OK || !strings.HasSuffix(out.String(), "\nshop/web: "+want+"\n") {
			t.Errorf("want the verdict %q, got\n%s", want, &out)
		}
	}
}
