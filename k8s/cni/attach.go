package cni

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"

	"causeway/observe/api"
)

// add handles ADD. Unless it is chained, the plugin must be first, because it
// creates the pod's interface.
func (p *Plugin) add(ctx context.Context, c *call) error {
	if c.conf.Chained {
		return c.addChained(ctx)
	}
	if c.conf.RawPrevResult != nil {
		return badConfig("prevResult is set, but %s creates the pod's interface itself: "+
			"list it first, or set \"chained\": true to run it after the plugin that creates the interface", Name)
	}
	result, err := c.connect(ctx)
	if err != nil {
		return err
	}
	return types.PrintResult(result, c.conf.CNIVersion)
}

// attach asks the agent to create the pod's interface, or to adopt an existing
// one that has the given addresses.
func (c *call) attach(ctx context.Context, pod *pod, assigned []netip.Addr) (*types100.Result, error) {
	return c.request(ctx, api.EndpointRequest{
		Namespace: string(pod.K8S_POD_NAMESPACE), Name: string(pod.K8S_POD_NAME), UID: string(pod.K8S_POD_UID),
		Sandbox: c.ContainerID, NetNS: c.Netns, Interface: c.IfName, Addresses: assigned,
	})
}

func (c *call) request(ctx context.Context, req api.EndpointRequest) (result *types100.Result, err error) {
	began := time.Now()
	err = c.retry(ctx, func() error {
		ep, err := c.client.AddEndpoint(ctx, req)
		if err == nil {
			result = resultOf(ep, c.conf.DNS)
		}
		c.held = c.held || errors.As(err, new(*api.Error))
		if time.Since(began) >= optionalWait {
			return c.unlessSkipped(err)
		}
		return err
	})
	return result, err
}

// resultOf returns an endpoint's CNI result: the host-side interface, the pod's
// interface, and the latter's addresses and routes.
func resultOf(ep *api.Endpoint, dns types.DNS) *types100.Result {
	result := &types100.Result{
		CNIVersion: types100.ImplementedSpecVersion,
		Interfaces: []*types100.Interface{
			{Name: ep.HostLink, Mac: ep.HostMAC, Mtu: ep.MTU},
			{Name: ep.Interface, Mac: ep.MAC, Mtu: ep.MTU, Sandbox: ep.NetNS},
		},
		DNS: dnsOf(ep, dns),
	}
	for i, a := range ep.Addresses() {
		var gateway net.IP
		if i < len(ep.Gateways) {
			gateway = ep.Gateways[i].AsSlice()
		}
		everything := netip.PrefixFrom(netip.IPv4Unspecified(), 0)
		if a.Is6() {
			everything = netip.PrefixFrom(netip.IPv6Unspecified(), 0)
		}
		result.IPs = append(result.IPs, &types100.IPConfig{
			Interface: new(1), Address: prefixNet(netip.PrefixFrom(a, a.BitLen())), Gateway: gateway,
		})
		result.Routes = append(result.Routes, &types.Route{Dst: prefixNet(everything), GW: gateway})
	}
	return result
}

func prefixNet(p netip.Prefix) net.IPNet {
	return net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

// attachmentOf returns an endpoint's sandbox and interface, as the runtime
// names them.
func attachmentOf(ep api.Endpoint) types.GCAttachment {
	return types.GCAttachment{ContainerID: ep.Sandbox, IfName: ep.Interface}
}

func (c *call) attachment() types.GCAttachment {
	return types.GCAttachment{ContainerID: c.ContainerID, IfName: c.IfName}
}

// endpoint returns the endpoint of the call's attachment, or ErrUnknownContainer.
func (c *call) endpoint(endpoints []api.Endpoint) (*api.Endpoint, error) {
	for _, ep := range endpoints {
		if attachmentOf(ep) == c.attachment() {
			return &ep, nil
		}
	}
	return nil, types.NewError(types.ErrUnknownContainer,
		fmt.Sprintf("the agent has no pod with sandbox %s and interface %s", c.ContainerID, c.IfName), "")
}
