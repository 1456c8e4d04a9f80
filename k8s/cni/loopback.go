package cni

import (
	"encoding/json"
	"fmt"
	"net"

	"github.com/containernetworking/cni/pkg/skel"
	"github.com/containernetworking/cni/pkg/types"
	current "github.com/containernetworking/cni/pkg/types/100"
	"github.com/containernetworking/cni/pkg/version"
)

// LoopbackName is the plugin that containerd runs for every pod, in addition to
// the configured network. Several distributions leave it to that network's installer.
const LoopbackName = "loopback"

const loopbackInterface = "lo"

// Loopback handles one call to the plugin [LoopbackName]. It needs no agent, and so
// keeps working for other networks after Causeway is uninstalled.
type Loopback struct {
	// Look is as in [Plugin].
	Look func(netns, name string) (Interface, error)
	// Raise brings up lo in the network namespace at the path netns.
	Raise func(netns string) error
}

// Run is like [Plugin.Run].
func (l Loopback) Run() int {
	// The interface disappears with its namespace.
	nothing := func(*skel.CmdArgs) error { return nil }
	funcs := skel.CNIFuncs{Add: l.add, Check: l.check, Del: nothing, GC: nothing, Status: nothing}
	const about = LoopbackName + " is a CNI plugin that brings up a pod's loopback interface. Causeway installed it."
	return exitCode(skel.PluginMainFuncsWithError(funcs, version.All, about))
}

func (l Loopback) add(args *skel.CmdArgs) error {
	var conf types.NetConf
	if err := json.Unmarshal(args.StdinData, &conf); err != nil {
		return types.NewError(types.ErrDecodingFailure, "invalid network configuration", err.Error())
	}
	if err := version.ParsePrevResult(&conf); err != nil {
		return types.NewError(types.ErrDecodingFailure, "invalid prevResult", err.Error())
	}

	if err := l.Raise(args.Netns); err != nil {
		return err
	}
	if conf.PrevResult != nil { // In a chain, 127.0.0.1 must not become the pod's IP.
		return types.PrintResult(conf.PrevResult, conf.CNIVersion)
	}

	lo, err := l.Look(args.Netns, loopbackInterface)
	if err != nil {
		return err
	}
	result := &current.Result{
		CNIVersion: current.ImplementedSpecVersion,
		Interfaces: []*current.Interface{{Name: loopbackInterface, Sandbox: args.Netns}},
	}
	for _, ip := range lo.Addresses {
		address := net.IPNet{IP: ip.AsSlice(), Mask: net.CIDRMask(128, 128)}
		if ip.Is4() {
			address.Mask = net.CIDRMask(8, 32)
		}
		result.IPs = append(result.IPs, &current.IPConfig{Interface: new(0), Address: address})
	}
	return types.PrintResult(result, conf.CNIVersion)
}

// check looks for the addresses that the kernel assigns when lo comes up, because
// its operational state is never "up".
func (l Loopback) check(args *skel.CmdArgs) error {
	lo, err := l.Look(args.Netns, loopbackInterface)
	if err != nil {
		return err
	}
	if len(lo.Addresses) == 0 {
		return fmt.Errorf("%s in %s has no address: recreate the pod", loopbackInterface, args.Netns)
	}
	return nil
}
