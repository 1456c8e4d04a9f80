package serviceapi

import (
	"slices"
	"sync"
	"time"

	"causeway/clustermesh/table"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/observe/overview"
)

// sharesInterval is how often a watch asks the proxies for their shares.
const sharesInterval = 2 * time.Second

// addShares adds the clusters' shares to global Services. It returns a channel that
// is closed when the proxies should be asked again.
func addShares(l7 L7, tables *table.Tables, services []api.Service) <-chan struct{} {
	stale := make(chan struct{})
	read := tables.DB.ReadTxn()
	pods := sync.OnceValue(func() map[lb.PortKey]*api.Serving {
		time.AfterFunc(sharesInterval, func() { close(stale) })
		return l7.Shares(false)
	})
	gateway := sync.OnceValue(func() map[lb.PortKey]*api.Serving { return l7.Shares(true) })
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
