package preflight

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/util/version"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/internal/cilium"
	"causeway/internal/helmvalues"
	"causeway/k8s/install/internal/detect"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
	"causeway/k8s/watch"
)

// CheckCilium rejects a Cilium that Causeway cannot run alongside.
func (pf Checker) CheckCilium(ctx context.Context, o options.Options) error {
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

// checkStandby requires the option wherever ClusterMesh runs, and rejects it where
// nothing would carry the traffic. a may be nil.
func (pf Checker) checkStandby(ctx context.Context, o options.Options, a *detect.CiliumAgents) error {
	switch {
	case a == nil && o.Standby:
		return fmt.Errorf("%s needs %s, in a cluster that runs Cilium",
			helmvalues.Setting("standby", true), helmvalues.Setting("mode", "chained"))
	case a == nil:
		return nil
	}
	if err := pf.checkCiliumMCS(ctx, o, a); err != nil {
		return err
	}
	evidence, err := pf.detector.CiliumMesh(ctx, a)
	switch {
	case err != nil || o.Standby == (evidence != ""):
		return err
	case !o.Standby:
		return fmt.Errorf("%s has ClusterMesh enabled (%s), and %s", a, evidence, cilium.MeshAdvice())
	}
	_, state, err := pf.detector.MeshHandover(ctx, o.Namespace)
	if (err != nil && !kube.Unreadable(err)) || (err == nil && state.Finished) {
		return err
	}
	return fmt.Errorf("%s has no ClusterMesh that could carry the traffic in standby: %s",
		a, helmvalues.Pass(helmvalues.Setting("standby", false)))
}

// checkCiliumMCS accepts Cilium's MCS-API only in standby, where agents yield to it.
func (pf Checker) checkCiliumMCS(ctx context.Context, o options.Options, a *detect.CiliumAgents) error {
	if !watch.CiliumEnables(cilium.MCSKey, a.Config, corev1.PodSpec{}) {
		return nil
	}
	if !o.Standby {
		return fmt.Errorf("%s has %s. Both ClusterMesh and Causeway would write ServiceImports: "+
			`take over with %s and "clustermesh migrate mesh", and then set Cilium's clustermesh.mcsapi.enabled to false`,
			a, cilium.MCSKey, helmvalues.Setting("standby", true))
	}

	_, err := pf.api.Core.Get().AbsPath("/apis", v1beta1.GroupVersion.String()).DoRaw(ctx)
	if apierrors.IsNotFound(err) {
		return fmt.Errorf("%s has %s, but the cluster does not serve %s, which Causeway needs to take it over: "+
			"upgrade Cilium to 1.20, or the MCS-API's CRDs to 0.5", a, cilium.MCSKey, v1beta1.GroupVersion)
	} else if err != nil {
		return fmt.Errorf("the API server %s: discover %s: %w", pf.api.Host, v1beta1.GroupVersion, err)
	}
	return nil
}
