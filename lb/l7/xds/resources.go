package xds

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	core "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpoint "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	listener "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	route "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	router "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/router/v3"
	hcm "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	"github.com/envoyproxy/go-control-plane/pkg/cache/types"
	"github.com/envoyproxy/go-control-plane/pkg/resource/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"causeway/lb"
)

// Set holds resources by type and name.
type Set map[resource.Type]map[string]types.Resource

// kinds lists the served types in the order of publication: referenced
// resources come first.
var kinds = []resource.Type{resource.ClusterType, resource.EndpointType, resource.RouteType, resource.ListenerType}

// Resources builds the xDS resources. Each L7 port that is not opaque TCP gets
// a route configuration, a cluster and endpoints, named by [lb.PortKey.String].
// It also gets listeners named NAMESPACE/NAME:PORT, by port number and by port
// name. Listeners of dual-stack services use the IPv4 backends.
func Resources(rows Rows) Set {
	set := Set{}
	for _, kind := range kinds {
		set[kind] = map[string]types.Resource{}
	}

	byPort := map[lb.PortKey][]lb.Target{}
	for _, t := range rows.Targets {
		byPort[t.Port] = append(byPort[t.Port], t)
	}

	routes := slices.Clone(rows.Routes)
	// This sorts "…/TCP" before "…/TCP/IPv6".
	slices.SortFunc(routes, func(a, b lb.Route) int {
		return strings.Compare(a.Port.String(), b.Port.String())
	})
	byService := map[lb.Name][]*lb.Route{}
	for i, r := range routes {
		byService[r.Port.Service] = append(byService[r.Port.Service], &routes[i])
	}

	for i := range routes {
		r := &routes[i]
		if r.App == lb.AppTCP {
			continue
		}
		name := r.Port.String()
		c := clusterOf(r)
		rows.Distances.extendTimeouts(c, r.Options.Health, byPort[r.Port])
		set[resource.ClusterType][name] = c
		set[resource.EndpointType][name] = endpointsOf(&rows, r, byPort[r.Port],
			healthPorts(r, byService[r.Port.Service], byPort))
		set[resource.RouteType][name] = routeOf(r)
		for _, port := range []string{r.Port.Port, fmt.Sprint(r.Number)} {
			address := r.Port.Service.String() + ":" + port
			if set[resource.ListenerType][address] == nil {
				set[resource.ListenerType][address] = listenerOf(address, name)
			}
		}
	}
	return set
}

// ads returns the config source for resources on the same ADS stream.
func ads() *core.ConfigSource {
	return &core.ConfigSource{
		ResourceApiVersion:    core.ApiVersion_V3,
		ConfigSourceSpecifier: &core.ConfigSource_Ads{Ads: &core.AggregatedConfigSource{}},
	}
}

func listenerOf(address, routes string) *listener.Listener {
	manager := &hcm.HttpConnectionManager{
		StatPrefix:     "causeway",
		RouteSpecifier: &hcm.HttpConnectionManager_Rds{Rds: &hcm.Rds{ConfigSource: ads(), RouteConfigName: routes}},
		HttpFilters: []*hcm.HttpFilter{
			{
				Name:       "envoy.filters.http.router",
				ConfigType: &hcm.HttpFilter_TypedConfig{TypedConfig: packed(&router.Router{})},
			},
		},
	}
	return &listener.Listener{
		Name: address, ApiListener: &listener.ApiListener{ApiListener: packed(manager)},
	}
}

func routeOf(r *lb.Route) *route.RouteConfiguration {
	o := r.Options
	action := &route.RouteAction{
		ClusterSpecifier: &route.RouteAction_Cluster{Cluster: r.Port.String()},
		Timeout:          durationpb.New(o.Timeout), // 0 disables it in Envoy too
		IdleTimeout:      durationpb.New(o.IdleTimeout),
	}
	if o.Timeout > 0 { // gRPC clients read this field instead
		action.MaxStreamDuration = &route.RouteAction_MaxStreamDuration{
			MaxStreamDuration: durationpb.New(o.Timeout),
		}
	}

	if o.Retries > 0 {
		// No handler has seen these requests, so any of them is safe to retry.
		action.RetryPolicy = &route.RetryPolicy{
			RetryOn:    "connect-failure,refused-stream",
			NumRetries: wrapperspb.UInt32(uint32(o.Retries)),
		}
		if o.RetryUnavailable {
			action.RetryPolicy.RetryOn += ",unavailable"
		}
	}

	if o.TryTimeout > 0 {
		action.RetryPolicy = cmp.Or(action.RetryPolicy, &route.RetryPolicy{})
		action.RetryPolicy.PerTryTimeout = durationpb.New(o.TryTimeout)
	}
	if o.HashHeader != "" {
		action.HashPolicy = []*route.RouteAction_HashPolicy{{PolicySpecifier: &route.RouteAction_HashPolicy_Header_{
			Header: &route.RouteAction_HashPolicy_Header{HeaderName: o.HashHeader}}}}
	}

	if o.HashClient { // gRPC knows only its channel, and Envoy only its client's IP.
		action.HashPolicy = []*route.RouteAction_HashPolicy{
			{PolicySpecifier: &route.RouteAction_HashPolicy_FilterState_{
				FilterState: &route.RouteAction_HashPolicy_FilterState{Key: "io.grpc.channel_id"}}},
			{PolicySpecifier: &route.RouteAction_HashPolicy_ConnectionProperties_{
				ConnectionProperties: &route.RouteAction_HashPolicy_ConnectionProperties{SourceIp: true}}},
		}
	}

	if o.HashCookie != "" {
		action.HashPolicy = []*route.RouteAction_HashPolicy{{PolicySpecifier: &route.RouteAction_HashPolicy_Cookie_{
			Cookie: &route.RouteAction_HashPolicy_Cookie{Name: o.HashCookie}}}}
	}

	return &route.RouteConfiguration{Name: r.Port.String(), VirtualHosts: []*route.VirtualHost{{
		Name: r.Port.String(), Domains: []string{"*"},
		Routes: []*route.Route{{
			Match:  &route.RouteMatch{PathSpecifier: &route.RouteMatch_Prefix{}},
			Action: &route.Route_Route{Route: action},
		}},
	}}}
}

func endpointsOf(
	rows *Rows, r *lb.Route, targets []lb.Target, checkAt map[netip.Addr]uint16,
) *endpoint.ClusterLoadAssignment {
	usable := slices.ContainsFunc(targets, func(t lb.Target) bool { return !t.Quarantined })
	out := &endpoint.ClusterLoadAssignment{ClusterName: r.Port.String()}
	for _, l := range localities(rows, r, targets) {
		group := &endpoint.LocalityLbEndpoints{
			Locality: &core.Locality{Region: "causeway", Zone: l.cluster, SubZone: l.subZone},
			Priority: uint32(l.priority), LoadBalancingWeight: wrapperspb.UInt32(uint32(l.weight)),
		}
		for _, t := range l.targets {
			socket := &core.SocketAddress{
				Address:       t.Address.String(),
				PortSpecifier: &core.SocketAddress_PortValue{PortValue: uint32(t.Number)},
			}
			address := &core.Address{Address: &core.Address_SocketAddress{SocketAddress: socket}}
			e := &endpoint.LbEndpoint{
				HostIdentifier: &endpoint.LbEndpoint_Endpoint{Endpoint: &endpoint.Endpoint{Address: address}},
				HealthStatus:   core.HealthStatus_HEALTHY,
			}
			if port, ok := checkAt[t.Address]; ok {
				e.GetEndpoint().HealthCheckConfig = &endpoint.Endpoint_HealthCheckConfig{PortValue: uint32(port)}
			}
			if t.Quarantined && usable { // if all are quarantined, use them anyway
				e.HealthStatus = core.HealthStatus_UNHEALTHY
			}
			group.LbEndpoints = append(group.LbEndpoints, e)
		}
		out.Endpoints = append(out.Endpoints, group)
	}
	return out
}

// packed wraps one of our own messages in an Any, which cannot fail.
func packed(m proto.Message) *anypb.Any {
	a, err := anypb.New(m)
	if err != nil {
		panic(fmt.Sprintf("xds: %T does not marshal: %v", m, err))
	}
	return a
}
