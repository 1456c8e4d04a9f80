package cni

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"
	"github.com/containernetworking/cni/pkg/version"

	"causeway/observe/api"
)

// recreateAdvice is the advice for a damaged pod network, which is not repaired
// in place.
const recreateAdvice = "delete the pod to recreate it"

// check handles CHECK. It compares prevResult with the agent's and the kernel's
// state, and allows additions by other plugins in the chain.
func (p *Plugin) check(ctx context.Context, c *call) error {
	got, err := c.previous()
	if err != nil {
		return err
	}
	ep, err := c.reconciled(ctx)
	if err != nil {
		return c.unlessSkipped(err)
	}
	if all := differences(got, ep); len(all) > 0 {
		return types.NewError(types.ErrInternal, fmt.Sprintf("pod %s: %s", ep.ID(), strings.Join(all, "; ")),
			recreateAdvice)
	}
	actual, err := p.Look(c.Netns, c.IfName)
	if err != nil {
		return types.NewError(types.ErrInvalidNetNS, fmt.Sprintf("pod %s: %v", ep.ID(), err), "")
	}
	if all := interfaceProblems(actual, ep); len(all) > 0 {
		return types.NewError(types.ErrInternal, fmt.Sprintf("pod %s: %s in %s %s",
			ep.ID(), c.IfName, c.Netns, strings.Join(all, ", ")), recreateAdvice)
	}
	return nil
}

// previous returns the result of the ADD.
func (c *call) previous() (*types100.Result, error) {
	if c.conf.RawPrevResult == nil {
		return nil, badConfig("prevResult is missing: there is nothing to check")
	}
	if err := version.ParsePrevResult(&c.conf.PluginConf); err != nil {
		return nil, types.NewError(types.ErrDecodingFailure, fmt.Sprintf("prevResult: %v", err), "")
	}
	got, err := types100.NewResultFromResult(c.conf.PrevResult)
	if err != nil {
		return nil, types.NewError(types.ErrDecodingFailure, fmt.Sprintf("prevResult: %v", err), "")
	}
	return got, nil
}

// reconciled waits until the agent has programmed the pod's endpoint, and
// returns it.
func (c *call) reconciled(ctx context.Context) (*api.Endpoint, error) {
	for endpoints, err := range c.client.WatchEndpoints(ctx) {
		if err != nil {
			return nil, err
		}
		ep, err := c.endpoint(endpoints)
		if err != nil {
			return nil, err
		}
		switch ep.Status.Kind {
		case "done":
			return ep, nil
		case "error":
			return nil, types.NewError(types.ErrInternal,
				fmt.Sprintf("pod %s is not connected: %s", ep.ID(), ep.Status.Error), "")
		}
	}
	return nil, context.Cause(ctx)
}

// differences describes how an endpoint differs from prevResult.
func differences(got *types100.Result, ep *api.Endpoint) (all []string) {
	if ep.Chained {
		return chainedDifferences(got, ep)
	}
	want := resultOf(ep, types.DNS{})
	for _, w := range want.Interfaces {
		same := func(i *types100.Interface) bool { return i.Name == w.Name && i.Sandbox == w.Sandbox && i.Mac == w.Mac }
		if !slices.ContainsFunc(got.Interfaces, same) {
			all = append(all, fmt.Sprintf("its interface %s (%s) does not match prevResult", w.Name, w.Mac))
		}
	}
	for _, w := range want.IPs {
		same := func(ip *types100.IPConfig) bool { return ip.Address.String() == w.Address.String() }
		if !slices.ContainsFunc(got.IPs, same) {
			all = append(all, fmt.Sprintf("its address %s does not match prevResult", w.Address.IP))
		}
	}
	return all
}

// interfaceProblems describes how the pod's interface differs from the agent's
// configuration. Later plugins in the chain may lower the MTU, add addresses or
// change routes.
func interfaceProblems(actual Interface, ep *api.Endpoint) (all []string) {
	if !actual.Up {
		all = append(all, "is not up")
	}
	if actual.MAC != ep.MAC {
		all = append(all, fmt.Sprintf("has the MAC %s, want %s", actual.MAC, ep.MAC))
	}
	if actual.MTU > ep.MTU {
		all = append(all, fmt.Sprintf("has an MTU of %d bytes, but the mesh MTU is %d", actual.MTU, ep.MTU))
	}
	for _, a := range ep.Addresses() {
		if !slices.Contains(actual.Addresses, a) {
			all = append(all, "has lost the address "+a.String())
		}
		if !ep.Chained && !slices.ContainsFunc(actual.Gateways, func(g netip.Addr) bool { return g.Is6() == a.Is6() }) {
			all = append(all, "has lost the default route for "+a.String())
		}
	}
	return all
}

// status handles STATUS: it fails unless a pod could be added now.
func (p *Plugin) status(ctx context.Context, c *call) error {
	state, err := c.client.CNI(ctx)
	if c.canSkipAgent(err) {
		return nil
	}
	if err != nil {
		return types.NewError(types.ErrPluginNotAvailable, cniError(err).Error(), "")
	}
	if !state.Ready {
		return types.NewError(types.ErrPluginNotAvailable, state.Reason, "")
	}
	return nil
}
