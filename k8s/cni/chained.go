package cni

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"

	"causeway/observe/api"
)

// addChained asks the agent to adopt the interface that earlier plugins
// created, and passes their result through unchanged.
func (c *call) addChained(ctx context.Context) error {
	if c.conf.RawPrevResult == nil {
		return badConfig(
			"chained is set, but prevResult is missing: list %s after the plugin that creates the pod's interface",
			Name)
	}
	got, err := c.previous()
	if err != nil {
		return err
	}
	pod, err := podOf(c.Args)
	if err != nil {
		return err
	}
	assigned := addressesOn(got, c.IfName)
	if len(assigned) == 0 {
		return badConfig("chained is set, but the plugins before %s assigned no address to %s", Name, c.IfName)
	}
	if _, err := c.attach(ctx, pod, assigned); c.unlessSkipped(err) != nil {
		return err
	}
	return types.PrintResult(c.conf.PrevResult, c.conf.CNIVersion)
}

// addressesOn returns the addresses of a pod's interface, the first of each family.
func addressesOn(got *types100.Result, name string) (all []netip.Addr) {
	for _, ip := range got.IPs {
		if i := ip.Interface; i != nil &&
			(*i < 0 || *i >= len(got.Interfaces) || got.Interfaces[*i].Name != name ||
				got.Interfaces[*i].Sandbox == "") {
			continue
		}
		a, ok := netip.AddrFromSlice(ip.Address.IP)
		a = a.Unmap()
		if ok && !slices.ContainsFunc(all, func(b netip.Addr) bool { return a.Is4() == b.Is4() }) {
			all = append(all, a)
		}
	}
	return all
}

// chainedDifferences describes how an endpoint differs from prevResult. Another
// plugin created the interface, so only addresses are compared.
func chainedDifferences(got *types100.Result, ep *api.Endpoint) (all []string) {
	reported := addressesOn(got, ep.Interface)
	for _, a := range ep.Addresses() {
		if !slices.Contains(reported, a) {
			all = append(all, fmt.Sprintf("its address %s does not match prevResult", a))
		}
	}
	return all
}
