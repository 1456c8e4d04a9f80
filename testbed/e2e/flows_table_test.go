package e2e

import (
	"maps"
	"strings"
)

// countsRequestsInTheTable checks the table of "clustermesh flows", which is the sum
// of a cluster's nodes: each request is in the client's cluster's, once.
func (b flowBed) countsRequestsInTheTable() {
	table := func() map[string]int {
		counts := map[string]int{}
		for _, node := range []string{"node1", "node2"} {
			client := b.bed.Client("east", node)
			flows, err := client.Flows(b.Context())
			client.Close()
			b.must(err)
			for _, f := range flows {
				if f.From.Labels["app"] == "client" && f.Port == backendPort {
					counts[f.To.Cluster+"/default/"+f.To.Labels["app"]] += int(f.Count)
				}
			}
		}
		return counts
	}
	want := table()
	for range 20 {
		_, body := b.get(b.client, b.shop.at(80), "/")
		backend, _, _ := strings.Cut(body, " ")
		want[backend]++
	}
	if got := table(); !maps.Equal(got, want) {
		b.Errorf("east's table has %v, want %v", got, want)
	}
}
