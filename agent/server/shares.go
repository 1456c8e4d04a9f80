package server

import (
	"slices"
	"sync"
	"time"

	"causeway/agent/api"
	"causeway/agent/overview"
	"causeway/clustermesh/table"
	"causeway/lb"
)

// sharesInterval is how often a watch asks the proxies for their shares.
const sharesInterval = 2 * time.Second

// sharer is an L7 that reports how a proxy divides requests. Adding the method to
// that interface would break its released implementations.
type sharer interface {
	Shares(gateway bool) map[lb.PortKey]*api.Serving
}

// failoversOf describes the Services whose requests a cluster fails, if l7 can tell.
func failoversOf(l7 L7) []string {
	if f, ok := l7.(interface{ Failovers() []string }); ok {
		return f.Failovers()
	}
	return nil
}

func sharesOf(l7 L7, gateway bool) map[lb.PortKey]*api.Serving {
	if s, ok := l7.(sharer); ok {
		return s.Shares(gateway)
	}
	return nil
}

// addShares adds the clusters' shares to global Services. It returns a channel that
// is closed when the proxies should be asked again.
func addShares(l7 L7, tables *table.Tables, services []api.Service) <-chan struct{} {
	stale, read := make(chan struct{}), tables.DB.ReadTxn()
	pods := sync.OnceValue(func() map[lb.PortKey]*api.Serving {
		time.AfterFunc(sharesInterval, func() { close(stale) })
		return sharesOf(l7, false)
	})
	gateway := sync.OnceValue(func() map[lb.PortKey]*api.Serving { return sharesOf(l7, true) })
	for i := range services {
		s := &services[i]
		if !slices.ContainsFunc(s.Declared, func(d lb.Service) bool { return d.Global }) {
			continue
		}
		overview.AddShares(s, func(port lb.PortKey) *api.Serving { return pods()[port] })
		for _, row := range tables.RoutedPortsOf(read, s.Name) {
			port := row.Route.Port
			// With lb-l7, the frontends have the shares of the pods' proxy.
			if serving := pods()[port]; serving != nil && len(s.Routes) == 0 {
				overview.AddRouted(s, port, "routes", serving)
			}
			if serving := gateway()[port]; serving != nil {
				overview.AddRouted(s, port, "gateway", serving)
			}
		}
	}
	return stale
}
