package hostgroup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"causeway/agent"
	"causeway/clustermesh/ca/nodecreds"
	"causeway/observe/api"
)

// LeaveOptions configures [Leave].
type LeaveOptions struct {
	// Force lets the first host leave before the others, which disconnects them.
	Force bool
	// KeepState only stops Causeway and restores the network, until [Resume].
	KeepState bool
	Print     Printer
}

// Leave undoes [Join]. It succeeds even if the mesh is unreachable, and then
// prints what remains to be done there.
func Leave(ctx context.Context, o LeaveOptions) error {
	r, unlock, err := open()
	if err != nil {
		return err
	}
	defer unlock()
	if r == nil {
		if agent.IsRunning() {
			return errors.New("clustermesh join did not set up this host's agent: use clustermesh uninstall on " +
				"Kubernetes, or stop it and run clustermesh prepare-node --undo --data-path")
		}
		o.Print.Progress("this host is in no group: nothing to do")
		return nil
	}
	services := findSupervisor()
	if r.checkOriginal(ctx) != nil && !o.KeepState {
		if err := remove(ctx, r, services, silently, o.Print); err != nil {
			return fmt.Errorf("%w; fix that, and run clustermesh leave again", err)
		}
		o.Print.Progress("removed this copy of %s; the group %s was not changed", r.Node, r.Group)
		return nil
	}
	if o.KeepState {
		if err := restoreNetwork(context.WithoutCancel(ctx), r, services, o.Print); err != nil {
			return err
		}
		o.Print.Progress("%s has stopped, but is still in the group %s: start it with clustermesh join --resume", r.Node, r.Group)
		return nil
	}
	if r.first() && r.Phase != incomplete {
		if err := checkAlone(ctx, r, services); err != nil && (!o.Force || ctx.Err() != nil) {
			return err
		}
	}
	drain(ctx)
	if err := remove(ctx, r, services, notify, o.Print); err != nil {
		return fmt.Errorf("%w; fix that, and run clustermesh leave again", err)
	}
	_ = os.Remove(logFile) // It exists only without systemd. A failed join keeps it.
	o.Print.Progress("%s has left the group %s", r.Node, r.Group)
	return nil
}

// checkAlone starts the first host's services, which it also needs to disconnect.
func checkAlone(ctx context.Context, r *record, services supervisor) error {
	admin := api.NewClient(api.DefaultAdminSocket)
	defer admin.Close()
	failed := start(ctx, services, r, r.services()...)
	all, err := admin.Credentials(ctx)
	if err != nil {
		return fmt.Errorf("cannot tell whether other hosts depend on this one: %w; pass --force to leave anyway",
			errors.Join(failed, err))
	}
	var others []string
	for _, n := range all.Nodes {
		if n.Node != r.Node && n.State != api.CredentialRevoked {
			others = append(others, n.Node)
		}
	}
	if len(others) == 0 {
		return nil
	}
	return fmt.Errorf("this host has the etcd and the CA of the group %s, which still includes %s: "+
		"run clustermesh leave there first, or pass --force to disconnect the whole group",
		r.Group, strings.Join(others, ", "))
}

func drain(ctx context.Context) {
	c := api.NewClient(api.DefaultSocket)
	defer c.Close()
	_, _ = c.DrainForShutdown(ctx) // The agent may have stopped.
}

// removal says what the mesh learns when a host is removed.
type removal int

const (
	notify removal = iota
	// abandon also gives back the token of a failed join.
	abandon
	// silently is for a machine that does not speak for the node.
	silently
)

// remove takes a host in any phase out of the mesh, and restores it. It cannot be
// interrupted.
func remove(ctx context.Context, r *record, services supervisor, how removal, print Printer) error {
	ctx = context.WithoutCancel(ctx)
	if r.first() && r.Phase != incomplete && how != silently {
		disconnect(ctx, r, print)
	}

	// An incomplete host's services start unchecked, and a repeated command would notify the group.
	if how == silently {
		if err := errors.Join(services.stop(ctx), os.RemoveAll(string(credentials))); err != nil {
			return err
		}
	}
	_ = r.enter(incomplete) // A full disk must not prevent the rest.
	if err := services.stop(ctx); err != nil {
		return err
	}
	if !r.first() && credentials.Exist() {
		switch err := forget(ctx, r, how == abandon); {
		case errors.Is(err, nodecreds.ErrReplaced):
			print.Progress("another machine is %s now, and stays in the group", r.Node)
		case err != nil:
			print.Warning("the group was not notified (%v): run clustermesh node forget %s on its first host", err, r.Node)
		}
	}

	r.closeFirewall(ctx, print)
	if err := restoreNetwork(ctx, r, services, print); err != nil {
		return err
	}
	if err := errors.Join(removeContents(stateDir), removeContents(PKIDir), r.restoreFiles()); err != nil {
		return err
	}
	if _, ok := services.(*systemd); ok {
		_, _ = systemctl(ctx, "daemon-reload") // It only forgets deleted units.
	}
	err := os.RemoveAll(recordFile)
	for _, path := range []string{api.DefaultAdminSocket, stateDir, PKIDir, configDir} {
		_ = os.Remove(path) // It may be a mount point, or have the package's files.
	}
	return err
}

func restoreNetwork(ctx context.Context, r *record, services supervisor, print Printer) error {
	if err := services.stop(ctx); err != nil {
		return err
	}
	if err := agent.LeaveNode(); err != nil {
		return err
	}
	restored, err := r.restoreSysctls()
	if !restored {
		print.Progress("IP forwarding stays enabled until a reboot, because this host's bridges may need it")
	}
	return err
}

func disconnect(ctx context.Context, r *record, print Printer) {
	admin := api.NewClient(api.DefaultAdminSocket)
	defer admin.Close()
	peers, err := currentPeers(ctx)
	if err != nil && r.Phase == joined {
		print.Warning("the agent does not respond: run clustermesh disconnect %s in each of the group's peers", r.Group)
	}
	for _, p := range peers {
		if result, err := admin.Disconnect(ctx, p.Name, false); err != nil || (result.Known && !result.Told) {
			print.Warning("%s was not notified: run clustermesh disconnect %s there", p.Name, r.Group)
		} else if result.Known {
			print.Progress("disconnected from %s", p.Name)
		}
	}
}

func forget(ctx context.Context, r *record, failedJoin bool) error {
	ctx, cancel := context.WithTimeout(ctx, 2*dialTimeout)
	defer cancel()
	conn, err := machineOf(r.Group, r.Server).Connect()
	if err != nil {
		return err
	}
	defer conn.Close()

	client := nodecreds.Client{API: conn}
	if failedJoin && client.Abandon(ctx) == nil {
		return nil
	}
	return client.Forget(ctx, r.Node)
}

func removeContents(dir string) error {
	paths, err := filepath.Glob(dir + "/*")
	for _, path := range paths {
		if filepath.Base(path) != lostAndFound {
			err = errors.Join(err, os.RemoveAll(path))
		}
	}
	return err
}
