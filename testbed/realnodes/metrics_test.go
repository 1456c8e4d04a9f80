package realnodes

import (
	"fmt"
	"strings"

	"causeway/internal/ports"
)

// testMetricsStayInTheirCluster scrapes every node from a pod of each cluster. The
// metrics name workloads, which a peer must not learn.
func testMetricsStayInTheirCluster(b bed) {
	for _, c := range b.Clusters {
		for _, n := range b.Nodes(c.Name) {
			url := fmt.Sprint("http://", n.Address(), ":", ports.Metrics, "/metrics")

			for _, from := range b.Clusters {
				results, err := b.probe(from.Name+"/client", url)
				b.must(err)

				if served := !strings.HasPrefix(results[0], "failed"); served != (from.Name == c.Name) {
					b.t.Errorf("a pod of %s got %.60q from %s in %s", from.Name, results[0], url, c.Name)
				}
			}
		}
	}
}
