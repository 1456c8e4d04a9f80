package services

import (
	"sync"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/lb"
)

// MistakeFinder returns [lb.Mistakes] for the Services of one snapshot. It reads the
// clusters' labels only once, and only if a Service needs them.
func MistakeFinder(
	t *table.Tables, read statedb.ReadTxn, self identity.NodeName,
) func([]lb.Service) []lb.Mistake {
	labels := sync.OnceValue(func() lb.Surroundings {
		s := lb.Surroundings{Labels: lb.Fleet{}, Trusted: table.TrustedLabels(t, read, self)}
		for cluster, trusted := range s.Trusted {
			s.Labels[cluster] = trusted.Or(table.AnnouncedLabels(t, read, cluster))
		}
		return s
	})

	return func(declared []lb.Service) []lb.Mistake {
		return lb.Mistakes(self.Cluster, declared, func() lb.Surroundings {
			s := labels()
			s.Routed = len(t.RoutedPortsOf(read, declared[0].Name)) > 0
			return s
		})
	}
}

func messagesOf(mistakes []lb.Mistake) (messages []string) {
	for _, m := range mistakes {
		messages = append(messages, m.Message)
	}
	return messages
}
