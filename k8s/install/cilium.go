package install

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/version"

	"causeway/internal/cilium"
	"causeway/internal/helmvalues"
	"causeway/k8s/install/options"
)

// checkCilium rejects a Cilium that Causeway cannot run alongside.
func (pf preflight) checkCilium(ctx context.Context, o options.Options) error {
	if o.Mode != options.ModeChained {
		return pf.checkStandby(ctx, o, nil)
	}
	found, err := pf.detector.FindCilium(ctx)
	if err != nil {
		return err
	} else if found == nil {
		return pf.checkStandby(ctx, o, nil)
	}
	var errs []error
	if mode := found.Config["datapath-mode"]; strings.HasPrefix(mode, "netkit") || mode == "auto" {
		errs = append(errs, fmt.Errorf("%s uses netkit interfaces where it can (datapath-mode: %s), but %s",
			found, mode, cilium.NetkitAdvice))
	}
	if v := found.Version(); v != nil && v.LessThan(version.MajorMinor(1, 14)) {
		errs = append(errs, fmt.Errorf("%s has version %s, whose socket programs exclude all others: "+
			"upgrade it to 1.14 or later, and reboot the nodes", found, v))
	}
	if !o.RouteByAddress {
		errs = append(errs, fmt.Errorf("%s can give pods the addresses that Causeway reserves in a Node's pod "+
			"CIDR: %s", found, helmvalues.Pass(helmvalues.Setting("route-by-address", true))))
	}
	if o.EncryptsPods() {
		errs = append(errs, fmt.Errorf("%s %s", found, cilium.EncryptionAdvice))
	}
	if slices.Contains(o.Ports.WireGuard, cilium.WireGuardPort) {
		errs = append(errs, fmt.Errorf("%s needs UDP port %d for WireGuard: %s other %s",
			found, cilium.WireGuardPort, helmvalues.Either("pass", "set"), helmvalues.Name("wireguard-ports")))
	}
	return errors.Join(append(errs, pf.checkStandby(ctx, o, found))...)
}
