package api

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"iter"
	"net/http"
	"net/url"
	"strconv"

	"causeway/lb"
	"causeway/lb/l7/state"
)

// Paths of the L7 API.
const (
	PathL7 = "/v1/l7"
	// PathL7Updates streams updates to proxies indefinitely, as one array of
	// state.Update per line.
	PathL7Updates = "/v1/l7/updates"
	PathL7Tap     = "/v1/l7/tap" // ?service=NAMESPACE/NAME[&sample=PERCENT]: one state.TapRecord per line
	PathL7Upgrade = "/v1/l7/upgrade"
)

// L7 is this node's L7 load balancing state.
type L7 struct {
	// Routes lists the ports configured for L7 load balancing.
	Routes []lb.Route `json:"routes"`
	// Proxies lists this node's active proxy, followed by any draining ones.
	Proxies []L7Proxy `json:"proxies"`
	// GatewayProxies lists the gateway proxies in the same order.
	GatewayProxies []L7Proxy `json:"gatewayProxies,omitempty"`
	// Fallbacks counts connections that were balanced at L4 because there was no proxy.
	Fallbacks uint64 `json:"fallbacks"`
}

// L7Proxy describes a proxy and its per-port status.
type L7Proxy struct {
	state.ProxyStatus
	Ports []state.PortStatus `json:"ports"`
	// Error explains why the proxy could not be queried.
	Error string `json:"error,omitempty"`
}

// L7Summary summarizes L7 for Status.
type L7Summary struct {
	// Services counts the services that are balanced at L7.
	Services int `json:"services"`
	// PID is the active proxy's process ID, or 0 if there is none. Draining
	// counts the proxies that are draining connections.
	PID       int    `json:"pid,omitempty"`
	Draining  int    `json:"draining,omitempty"`
	Fallbacks uint64 `json:"fallbacks,omitempty"`
	// GatewayPID and GatewayDraining are the same for the gateway proxy.
	GatewayPID      int `json:"gatewayPID,omitempty"`
	GatewayDraining int `json:"gatewayDraining,omitempty"`
}

// L7Upgraded identifies the active proxy after an upgrade.
type L7Upgraded struct {
	PID int `json:"pid"`
	// Before is the PID of the previous proxy, now draining, or 0 if there was
	// none.
	Before int `json:"before"`
	// GatewayPID and GatewayBefore are the same for the gateway proxy.
	GatewayPID    int `json:"gatewayPID,omitempty"`
	GatewayBefore int `json:"gatewayBefore,omitempty"`
}

// L7 returns the node's L7 load balancing state.
func (c *Client) L7(ctx context.Context) (*L7, error) { return get[*L7](ctx, c, PathL7) }

// UpgradeL7 replaces the proxy using the binary currently on the node's disk. It
// returns once the new proxy is serving.
func (c *Client) UpgradeL7(ctx context.Context) (*L7Upgraded, error) {
	out := new(L7Upgraded)
	return out, c.do(ctx, http.MethodPost, PathL7Upgrade, "", nil, out)
}

// TapL7 yields the given percentage of a service's requests as they complete,
// until ctx is done.
func (c *Client) TapL7(ctx context.Context, service lb.Name, percent float64) iter.Seq2[state.TapRecord, error] {
	return func(yield func(state.TapRecord, error) bool) {
		query := url.Values{"service": {service.String()}, "sample": {strconv.FormatFloat(percent, 'f', -1, 64)}}
		resp, err := c.openWith(ctx, c.slowHTTP, http.MethodGet, PathL7Tap+"?"+query.Encode(), "", nil)
		if err != nil {
			yield(state.TapRecord{}, err)
			return
		}
		defer resp.Body.Close()
		for lines := json.NewDecoder(resp.Body); ; {
			var record state.TapRecord
			if err := lines.Decode(&record); err != nil {
				if errors.Is(err, io.EOF) {
					err = io.ErrUnexpectedEOF
				}
				yield(state.TapRecord{}, c.streamError(ctx, err))
				return
			}
			if !yield(record, nil) {
				return
			}
		}
	}
}
