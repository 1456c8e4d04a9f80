package datapath

import "net"

// Gateway redirects connections to Gateways' addresses and ports to the node's
// gateway proxy. It is safe for concurrent use.
type Gateway struct{ d *Datapath }

// Gateway returns the handle that controls redirection to the gateway proxy.
func (d *Datapath) Gateway() *Gateway { return &Gateway{d} }

// Set redirects new connections to listeners, which have the requirements of
// [Proxy.Set]. A family's connections are refused if it has no listener, or
// once every process has closed it.
func (g *Gateway) Set(listeners []*net.TCPListener) error {
	return listenerMap{g.d.Maps.gatewayListeners, "the gateway proxy"}.set(listeners)
}

// Clear refuses all new connections to Gateways.
func (g *Gateway) Clear() error { return g.Set(nil) }
