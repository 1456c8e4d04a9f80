package agent

import (
	"context"
	"errors"
	"io/fs"
	"time"

	"causeway/agent/internal/proxy"
	"causeway/datapath"
	"causeway/internal/wait"
)

// The schedule of DrainNode, from its start.
const (
	// By then, kube-proxy has dropped the mirrored EndpointSlices.
	yieldAfter = 5 * time.Second
	// A connection that is still open by then is a persistent one.
	resetAfter = 20 * time.Second
	// CoreDNS gives a headless Service's remote addresses a TTL of up to 30 s.
	leaveAfter = 35 * time.Second
)

// DrainNode moves a chained node's traffic to local backends and kube-proxy, before
// [LeaveNode]. The mirrored EndpointSlices must have been deleted. A step that fails
// does not stop the others. It does nothing while an agent runs.
func DrainNode(ctx context.Context) error {
	if IsRunning() {
		return nil
	}
	cgroup, err := datapath.CgroupRoot()
	if err != nil {
		return err
	}
	d, err := datapath.OpenDeparture(defaultBPFFS, cgroup)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer d.Close()
	encrypted, err := d.StopEncrypting()
	err = errors.Join(err, d.EndConfirmations())
	if used, failed := d.CarriesTraffic(); !used && !encrypted {
		return errors.Join(err, failed)
	}
	end := time.Now().Add(leaveAfter)
	err = errors.Join(err, d.PreferLocal())
	proxy.Config{Dir: (&Config{StateDir: defaultStateDir}).proxyDir()}.EndKeepAlive(ctx)
	if wait.Sleep(ctx, yieldAfter) {
		err = errors.Join(err, d.YieldToKubeProxy())
	}
	if wait.Sleep(ctx, resetAfter-yieldAfter) {
		err = errors.Join(err, d.MoveUDP())
	}
	for time.Now().Before(end) && wait.Sleep(ctx, time.Second) {
		_ = d.ResetIdle() // ResetAll reports the same errors.
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	// Idle clients must get the proxy's FIN while its addresses are still routed.
	return errors.Join(err, d.ResetAll(), stopCompanions(companionCgroup, "proxy"))
}
