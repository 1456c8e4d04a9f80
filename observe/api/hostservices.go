package api

import (
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"time"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/lb"
)

// PathHostServices lists the servers that the host exposes. POST adds or replaces
// some, and DELETE /NAMESPACE/NAME?grace=DURATION starts to remove one.
const PathHostServices = "/v1/host-services"

// HostService makes a server on the host a backend of a Service.
type HostService struct {
	// Service is NAMESPACE/NAME.
	Service string            `json:"service"`
	Ports   []HostServicePort `json:"ports"`
	// Addresses are the IPs that the server listens on, at most one per family.
	Addresses []netip.Addr    `json:"addresses,omitempty"`
	Labels    identity.Labels `json:"labels,omitempty"`
	Health    HostHealthCheck `json:"health,omitzero"`
	// Export also offers the server at the Service's clusterset.local name if no peer
	// exports that. Headless implies it, and makes the name resolve to the servers.
	Export   bool `json:"export,omitempty"`
	Headless bool `json:"headless,omitempty"`
}

// HostServicePort maps a port of the Service to one of the host. Only Port is required.
type HostServicePort struct {
	Name     string      `json:"name,omitempty"`
	Protocol l4.Protocol `json:"protocol,omitempty"`
	Port     uint16      `json:"port"`
	HostPort uint16      `json:"hostPort,omitempty"`
}

func (p HostServicePort) String() string { return fmt.Sprintf("%d/%s", p.Port, p.Protocol) }

// HostHealthCheck adds to the check that all ports are open.
type HostHealthCheck struct {
	// HTTP is a path that must respond to GET with a status from 200 to 399.
	HTTP string `json:"http,omitempty"`
	// Port is the host's port for that. The default is the first TCP port.
	Port uint16 `json:"port,omitempty"`
	// Timeout is a duration, and applies to each check.
	Timeout string `json:"timeout,omitempty"`
}

// HostServiceStatus is a HostService with its defaults filled in, and its state.
type HostServiceStatus struct {
	HostService
	State identity.EndpointState `json:"state"`
	// Problem says why it is not ready, or serves only some clients.
	Problem string `json:"problem,omitempty"`
	// Endpoint and IPs identify it in the mesh.
	Endpoint string       `json:"endpoint"`
	IPs      []netip.Addr `json:"ips,omitempty"`
	// Forwards are those of the IP families that the Service has.
	Forwards []identity.Forward `json:"forwards,omitempty"`
}

// HostServices lists the servers that the host exposes.
func (c *Client) HostServices(ctx context.Context) ([]HostServiceStatus, error) {
	return get[[]HostServiceStatus](ctx, c, PathHostServices)
}

// Expose adds or replaces host services, and returns their state after a first
// health check. If any is invalid, none is applied.
func (c *Client) Expose(ctx context.Context, services []HostService) (out []HostServiceStatus, err error) {
	err = c.send(ctx, http.MethodPost, PathHostServices, services, &out)
	return out, err
}

// Unexpose stops new connections to a host service. The agent removes it once the
// open ones have closed, or after grace.
func (c *Client) Unexpose(ctx context.Context, name lb.Name, grace time.Duration) error {
	path := objectPath(PathHostServices, name.Namespace, name.Name) + "?grace=" + grace.Round(time.Millisecond).String()
	return c.do(ctx, http.MethodDelete, path, "", nil, nil)
}

// LoopbackRisk says why a server on 127.0.0.1 is exposed only on request.
const LoopbackRisk = "a server there may take the mesh's clients for local ones, as RabbitMQ does for its guest account"
