package hubble

import (
	"net/netip"
	"testing"
	"time"

	observerpb "github.com/cilium/cilium/api/v1/observer"
	"google.golang.org/protobuf/encoding/protojson"

	"causeway/internal/dev/testenv/fuzzdoc"
	"causeway/observe/flow"
)

// FuzzRequest checks that the query for the nodes drops no flow that the client wants.
func FuzzRequest(f *testing.F) {
	end := func(ip, pod string) flow.End {
		return flow.End{IP: netip.MustParseAddr(ip), Port: 80, Identity: 65792, Who: &flow.Who{
			Cluster: "east", Namespace: "shop", Pod: pod, Workload: pod, Labels: map[string]string{"app": pod},
		}}
	}
	record := &flow.Record{
		Time: time.Unix(1_800_000_000, 0), Node: "east/n1", Kind: flow.KindRequest, Verdict: flow.Forwarded, Protocol: "TCP",
		Source: end("10.1.0.1", "client"), Destination: end("10.1.0.2", "web"),
		Request: &flow.Request{Method: "GET", Host: "web", Path: "/cart", Status: 200},
	}
	fuzzdoc.Run(f, []string{
		`{"number":3,"whitelist":[{"source_pod":["shop/cl"],"destination_ip":["10.1.0.0/16"]}],"field_mask":"source.ID,l7"}`,
		`{"whitelist":[{"http_path":["^/c"],"http_status_code":["2+"],"http_method":["GET"],"protocol":["http"]}]}`,
		`{"whitelist":[{"source_label":["k8s:app in (web)"],"source_port":["80"],"node_name":["east/n*"]}]}`,
		`{"since":"2025-01-01T00:00:00Z","blacklist":[{"destination_fqdn":["*.test"]},{"tcp_flags":[{"SYN":true}]}]}`,
	}, func(t *testing.T, text []byte) {
		var m observerpb.GetFlowsRequest
		if protojson.Unmarshal(text, &m) != nil {
			return
		}
		r, err := parseRequest(&m)
		if err != nil {
			return
		}
		r.query.Since = time.Time{}
		r.query.Until = time.Time{}
		matcher, err := r.query.Compile()
		for e := range Events(record) {
			if err != nil || (r.match(e) && !matcher.Match(record)) {
				t.Errorf("the nodes drop the flow with %+v: %v", r.query, err)
			}
			r.mask.apply(e.Flow().ProtoReflect())
		}
	})
}
