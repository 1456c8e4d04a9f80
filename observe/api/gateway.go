package api

import (
	"context"
	"net/http"
	"net/netip"
	"net/url"
	"time"
)

// Routes for gateways.
const (
	PathGateways       = "/v1/gateways"
	PathGatewayExplain = PathGateways + "/explain"
	PathGatewayObjects = PathGateways + "/objects"
)

// ObjectRef identifies a Gateway API or Ingress object, or one that it uses.
type ObjectRef struct {
	Kind      string `json:"kind"`
	Namespace string `json:"namespace,omitempty"`
	Name      string `json:"name"`
}

// String returns the form that "gateway delete" accepts.
func (r ObjectRef) String() string {
	if r.Namespace == "" {
		return r.Kind + "/" + r.Name
	}
	return r.Kind + "/" + r.Namespace + "/" + r.Name
}

// GatewayList is the gateway configuration that a node has.
type GatewayList struct {
	Gateways []Gateway `json:"gateways"`
	// Routes describes each route that a listener or ServiceRoutes names.
	Routes []GatewayRoute `json:"routes,omitempty"`
	// ServiceRoutes are the routes whose parent is a Service.
	ServiceRoutes []ServiceRoute `json:"serviceRoutes,omitempty"`
	// Filters lists the listeners and Service ports that have filters of their own.
	Filters []ScopeFilters `json:"filters,omitempty"`
	// Certificates lists all that the gateways and routes depend on, including CAs.
	Certificates []UsedCertificate `json:"certificates,omitempty"`
	// Problems lists the applied objects whose status is not OK. It is empty on
	// Kubernetes, where the objects have their statuses.
	Problems []GatewayObject `json:"problems,omitempty"`
	// Incomplete is why the list may be missing something.
	Incomplete string `json:"incomplete,omitempty"`
	// Outage is why no proxy serves the TCP listeners on this node.
	Outage string `json:"outage,omitempty"`
}

// Gateway is a Gateway, a dedicated Ingress or an IngressClass's load balancer.
type Gateway struct {
	ObjectRef
	// Addresses are for external clients, and ClusterIPs for pods.
	Addresses  []netip.Addr `json:"addresses,omitempty"`
	ClusterIPs []netip.Addr `json:"clusterIPs,omitempty"`
	// Announcements has the node that responds to ARP or NDP for each address.
	Announcements []Announcement `json:"announcements,omitempty"`
	// OnNodes is set if the ports are served on every node's own addresses.
	OnNodes   bool              `json:"onNodes,omitempty"`
	Listeners []GatewayListener `json:"listeners"`
}

// GatewayListener is a listener and the routes attached to it.
type GatewayListener struct {
	Name string `json:"name"`
	// From is the ListenerSet or Ingress that added it, if any.
	From     ObjectRef   `json:"from,omitzero"`
	Protocol string      `json:"protocol"`
	Port     uint16      `json:"port"`
	NodePort uint16      `json:"nodePort,omitempty"`
	Hostname string      `json:"hostname,omitempty"`
	Routes   []ObjectRef `json:"routes,omitempty"`
	// Certificates includes those that the attached Ingresses bring. It is set
	// only in a GatewayList.
	Certificates []GatewayCertificate `json:"certificates,omitempty"`
}

// GatewayCertificate is the public part of a Secret's leaf certificate. The times
// are zero if the agent does not have it.
type GatewayCertificate struct {
	ObjectRef
	DNSNames  []string  `json:"dnsNames,omitempty"`
	NotBefore time.Time `json:"notBefore,omitzero"`
	NotAfter  time.Time `json:"notAfter,omitzero"`
}

// GatewayRoute is an accepted route or Ingress.
type GatewayRoute struct {
	ObjectRef
	// Hostnames is empty if the route serves any host.
	Hostnames []string       `json:"hostnames,omitempty"`
	Backends  []RouteBackend `json:"backends,omitempty"`
	// Problems has the reasons why rules respond with an error.
	Problems []string `json:"problems,omitempty"`
}

// RouteBackend is a Service port that some rule of a route sends traffic to.
type RouteBackend struct {
	Service string `json:"service"` // NAMESPACE/NAME:PORT
	// Ready counts its endpoints in all clusters that are not quarantined.
	Ready int `json:"ready"`
	// External is the HOST:PORT of an ExternalName Service, which has no endpoints.
	External string `json:"external,omitempty"`
	// Invalid is why the reference cannot be used.
	Invalid string `json:"invalid,omitempty"`
}

// ServiceRoute is a route that applies to pods' requests to a Service port.
type ServiceRoute struct {
	Service string    `json:"service"`
	Route   ObjectRef `json:"route"`
	// Clients is the only namespace that it applies to, if set.
	Clients string `json:"clients,omitempty"`
}

// ScopeFilters describes the filters that apply to all requests of a listener or a
// Service port. Either Listener or Service is set.
type ScopeFilters struct {
	Listener string `json:"listener,omitempty"`
	Service  string `json:"service,omitempty"`
	// From is the listener's Gateway or ListenerSet, or the source of a Service's filters.
	From    ObjectRef `json:"from"`
	Filters []string  `json:"filters"`
}

// GatewayObject is the state of an object that was applied without Kubernetes.
type GatewayObject struct {
	ObjectRef
	// Action is created, configured, unchanged or deleted. It is empty in lists.
	Action   string   `json:"action,omitempty"`
	Problems []string `json:"problems,omitempty"`
}

// GatewayQuestion describes a request to explain.
type GatewayQuestion struct {
	URL    string `json:"url"`
	Method string `json:"method,omitempty"`
	// Headers have the form "Name: value".
	Headers []string `json:"headers,omitempty"`
	// Gateway, as [KIND/][NAMESPACE/]NAME, limits the response to one.
	Gateway string `json:"gateway,omitempty"`
	// Source is the IP address that the connection comes from. Without it, the
	// peer is not among the trusted proxies, and source ranges are not evaluated.
	Source string `json:"source,omitempty"`
}

// GatewayAnswer describes how one gateway would serve a request.
type GatewayAnswer struct {
	Gateway  ObjectRef        `json:"gateway"`
	Listener *GatewayListener `json:"listener,omitempty"`
	// Certificates names the Secrets that the listener selects from.
	Certificates []ObjectRef `json:"certificates,omitempty"`
	// Path is the request's path after normalization.
	Path string `json:"path"`
	// Rule is nil if no rule matches.
	Rule *GatewayRule `json:"rule,omitempty"`
	// Why gives the reason for the choice of the rule, or for the lack of one.
	Why string `json:"why"`
	// Outranked lists other rules that match, in order of precedence.
	Outranked []GatewayRule `json:"outranked,omitempty"`
	// Filters describes the listener's and the rule's filters in order, and then
	// the rule's limits.
	Filters  []string         `json:"filters,omitempty"`
	Backends []GatewayBackend `json:"backends,omitempty"`
	// Served is set if the request gets a redirect or a direct response below 400,
	// or may reach an endpoint. It assumes that the request passes Checks.
	Served bool `json:"served"`
	// Checks names the access controls whose result cannot be predicted.
	Checks []string `json:"checks,omitempty"`
	// Status is set if the gateway responds itself. Outcome describes the
	// result in words.
	Status  int    `json:"status,omitempty"`
	Outcome string `json:"outcome"`
}

// GatewayRule is a rule of a route, and its conditions that a request meets.
type GatewayRule struct {
	Route ObjectRef `json:"route"`
	Name  string    `json:"name"`
	Match string    `json:"match"`
}

// GatewayBackend is a Service port that gets a share of a rule's requests.
type GatewayBackend struct {
	Service string `json:"service"`
	Weight  int32  `json:"weight"`
	// Canary describes the requests that a canary Ingress diverts to it.
	Canary string `json:"canary,omitempty"`
	// Invalid is why the reference cannot be used.
	Invalid string   `json:"invalid,omitempty"`
	Filters []string `json:"filters,omitempty"`
	// External is as in [RouteBackend].
	External string `json:"external,omitempty"`
	// Clusters lists those that have endpoints.
	Clusters []GatewayEndpoints `json:"clusters,omitempty"`
	// Withheld explains why other clusters' endpoints are not used.
	Withheld []string `json:"withheld,omitempty"`
}

// GatewayEndpoints is a backend's endpoints in one cluster and IP family.
type GatewayEndpoints struct {
	Cluster string           `json:"cluster"`
	Family  string           `json:"family"`
	Ready   []netip.AddrPort `json:"ready,omitempty"`
	// Quarantined endpoints are terminating or on a node that is down.
	Quarantined []netip.AddrPort `json:"quarantined,omitempty"`
}

// Gateways returns the gateways that the node serves.
func (c *Client) Gateways(ctx context.Context) (GatewayList, error) {
	return get[GatewayList](ctx, c, PathGateways)
}

// ExplainGateway explains a request for each gateway that listens on its port,
// those with a matching rule first.
func (c *Client) ExplainGateway(ctx context.Context, q GatewayQuestion) (answers []GatewayAnswer, err error) {
	err = c.send(ctx, http.MethodPost, PathGatewayExplain, q, &answers)
	return answers, err
}

// ApplyGatewayObjects stores the objects of a manifest file. If any is rejected,
// none is stored. namespace is the default for objects without one.
func (c *Client) ApplyGatewayObjects(
	ctx context.Context, manifests []byte, namespace string,
) (results []GatewayObject, err error) {
	err = c.do(ctx, http.MethodPost, PathGatewayObjects+c.dryRun+"?namespace="+url.QueryEscape(namespace), "application/yaml",
		manifests, &results)
	return results, err
}

// DeleteGatewayObjects deletes the objects of a manifest file.
func (c *Client) DeleteGatewayObjects(
	ctx context.Context, manifests []byte, namespace string,
) (results []GatewayObject, err error) {
	err = c.do(ctx, http.MethodDelete, PathGatewayObjects+c.dryRun+"?namespace="+url.QueryEscape(namespace), "application/yaml",
		manifests, &results)
	return results, err
}

// DeleteGatewayObject deletes the object named KIND/[NAMESPACE/]NAME.
func (c *Client) DeleteGatewayObject(ctx context.Context, name, namespace string) (results []GatewayObject, err error) {
	err = c.do(ctx, http.MethodDelete,
		PathGatewayObjects+"?"+url.Values{"name": {name}, "namespace": {namespace}}.Encode(), "", nil, &results)
	return results, err
}
