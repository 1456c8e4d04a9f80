package proxy

import (
	"io"
	"testing"

	dto "github.com/prometheus/client_model/go"
	"google.golang.org/protobuf/encoding/protodelim"
)

func TestMetricsOfProxy06HaveNoClusterLabel(t *testing.T) {
	got := misbehaving(t, func(w io.Writer) {
		protodelim.MarshalTo(w, &dto.MetricFamily{
			Name: new("causeway_gateway_requests_total"), Type: dto.MetricType_COUNTER.Enum(),
			Metric: []*dto.Metric{{
				Label:   []*dto.LabelPair{{Name: new("cluster"), Value: new("west")}},
				Counter: &dto.Counter{Value: new(1.0)},
			}},
		})
	}).Metrics()

	if len(got) != 1 || labelsOf(got[0].Metric[0]) != "backend_cluster\x00west" {
		t.Errorf("got %v", got)
	}
}
