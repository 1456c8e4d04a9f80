package l7

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"

	"causeway/lb/l7/state"
)

// outsideOf returns a function that asks the agent at a socket which addresses
// are outside the mesh.
func outsideOf(socket string) func(context.Context, []netip.Addr) ([]netip.Addr, error) {
	transport := &http.Transport{
		DisableKeepAlives: true, // The agent accepts few connections.
		MaxConnsPerHost:   2,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", socket)
		},
	}
	return func(ctx context.Context, addresses []netip.Addr) (outside []netip.Addr, err error) {
		query := url.Values{}
		for _, a := range addresses {
			query.Add(state.Address, a.String())
		}
		target := "http://agent" + state.PathOutside + "?" + query.Encode()
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, target, nil)
		if err != nil {
			return nil, err
		}
		response, err := transport.RoundTrip(request)
		if err != nil {
			return nil, err
		}
		defer response.Body.Close()
		if response.StatusCode != http.StatusOK {
			return nil, fmt.Errorf("it responded with %s", response.Status)
		}
		err = json.NewDecoder(response.Body).Decode(&outside)
		return outside, err
	}
}
