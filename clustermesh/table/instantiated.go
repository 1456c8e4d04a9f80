package table

import (
	"github.com/cilium/statedb"

	"causeway/identity"
	"causeway/lb"
	"causeway/lb/globaldns"
	"causeway/lb/routing"
	"causeway/policy"
)

// instantiated only speeds up the build. The compiler generates a wrapper for
// every method of a generic interface in each package that can reach it, unless
// an imported, non-generic declaration names the instance (see importedDef in
// cmd/compile/internal/noder). Each row type has about 90 such methods, so
// naming them here saves every importer of Tables several seconds.
//
// Add a line for a new row type. TestImportersCompileLittle checks the effect.
type instantiated struct {
	_ func(rw[identity.Node], ro[identity.Node], ix[identity.Node], Access[identity.Node])
	_ func(rw[identity.Identity], ro[identity.Identity], ix[identity.Identity], Access[identity.Identity])
	_ func(rw[identity.Address], ro[identity.Address], ix[identity.Address], Access[identity.Address])
	_ func(rw[identity.Endpoint], ro[identity.Endpoint], ix[identity.Endpoint], Access[identity.Endpoint])
	_ func(rw[lb.Service], ro[lb.Service], ix[lb.Service], Access[lb.Service])
	_ func(rw[lb.Backend], ro[lb.Backend], ix[lb.Backend], Access[lb.Backend])
	_ func(rw[StaleBackend], ro[StaleBackend], ix[StaleBackend], Access[StaleBackend])
	_ func(rw[Census], ro[Census], ix[Census], Access[Census])
	_ func(rw[lb.Frontend], ro[lb.Frontend], ix[lb.Frontend], Access[lb.Frontend])
	_ func(rw[lb.Target], ro[lb.Target], ix[lb.Target], Access[lb.Target])
	_ func(rw[lb.Route], ro[lb.Route], ix[lb.Route], Access[lb.Route])
	_ func(rw[lb.RoutedPort], ro[lb.RoutedPort], ix[lb.RoutedPort], Access[lb.RoutedPort])
	_ func(rw[identity.Liveness], ro[identity.Liveness], ix[identity.Liveness], Access[identity.Liveness])
	_ func(rw[identity.Reach], ro[identity.Reach], ix[identity.Reach], Access[identity.Reach])
	_ func(rw[identity.Drain], ro[identity.Drain], ix[identity.Drain], Access[identity.Drain])
	_ func(rw[identity.Tunnel], ro[identity.Tunnel], ix[identity.Tunnel], Access[identity.Tunnel])
	_ func(rw[Publication], ro[Publication], ix[Publication], Access[Publication])
	_ func(rw[Peer], ro[Peer], ix[Peer], Access[Peer])
	_ func(rw[policy.Document], ro[policy.Document], ix[policy.Document], Access[policy.Document])
	_ func(rw[*policy.Set], ro[*policy.Set], ix[*policy.Set], Access[*policy.Set])
	_ func(rw[*routing.Gateway], ro[*routing.Gateway], ix[*routing.Gateway], Access[*routing.Gateway])
	_ func(rw[*routing.Listeners], ro[*routing.Listeners], ix[*routing.Listeners], Access[*routing.Listeners])
	_ func(rw[*routing.Route], ro[*routing.Route], ix[*routing.Route], Access[*routing.Route])
	_ func(
		rw[*routing.Announcement], ro[*routing.Announcement], ix[*routing.Announcement], Access[*routing.Announcement],
	)
	_ func(rw[*globaldns.Document], ro[*globaldns.Document], ix[*globaldns.Document], Access[*globaldns.Document])
}

type (
	rw[T any] = statedb.RWTable[*Row[T]]
	ro[T any] = statedb.Table[*Row[T]]
	ix[T any] = statedb.Indexer[*Row[T]]
)
