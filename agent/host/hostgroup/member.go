package hostgroup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"causeway/agent"
	"causeway/clustermesh/ca/nodecreds"
	"causeway/identity/nodeapi"
	"causeway/internal/atomicfile"
	"causeway/internal/validate"
	"causeway/internal/wait"
	"causeway/tunnel/underlay"
)

const dialTimeout = 5 * time.Second

// asMember returns the steps of a host that enters an existing group.
func (j *joiner) asMember() (func(context.Context) error, error) {
	i, err := parseInvitation(j.Token)
	if err == nil && i.reusable {
		i.node, err = j.ownName()
	}
	switch r := j.record; {
	case err != nil:
		return nil, err
	case differs(j.Config.Cluster.Name, i.Cluster.Name) || differs(j.Config.Node.Name, i.node):
		return nil, fmt.Errorf("the token is for node %s of the group %s: omit --name and --group", i.node, i.Cluster.Name)
	case r != nil && (r.GroupID != i.GroupID || r.Node != i.node):
		return nil, r.errMember()
	case r == nil && i.node == i.First && i.reusable:
		return nil, fmt.Errorf("%s is the name of the group's first host: choose another with --name", i.node)
	case r == nil && i.node == i.First:
		return nil, fmt.Errorf("%s is the name of the group's first host: create a token for another name", i.node)
	}
	return func(ctx context.Context) error {
		j.Print.Progress("contacting the group %s at %s", i.Cluster.Name, i.Server)
		enter := j.enterGroup
		if j.record != nil {
			enter = j.reenterGroup
		}
		if err := checkReachable(ctx, i); err != nil {
			return err
		}
		if err := enter(ctx, i); err != nil {
			return err
		}
		if err := j.record.openFirewall(ctx, j.Print); err != nil {
			return err
		}
		j.Print.Progress("starting the agent")
		if err := start(ctx, j.services, j.record, agentService); err != nil {
			return err
		}
		j.Print.Progress("waiting for the group's peers")
		problems, err := awaitPeers(ctx)
		for _, problem := range problems {
			j.Print.Warning("%s", problem)
		}
		return err
	}, nil
}

// ownName returns the name under which a host uses a group token.
func (j *joiner) ownName() (string, error) {
	if j.record != nil {
		return j.record.Node, nil
	}
	hostname, _ := os.Hostname()
	name := cmp.Or(j.Config.Node.Name, nameOf(hostname))
	if err := validate.Name("node", name); err != nil {
		return "", fmt.Errorf("%w: choose one with --name", err)
	}
	return name, nil
}

func nodeAPIAt(host string) string { return net.JoinHostPort(host, strconv.Itoa(nodeapi.Port)) }

func checkReachable(ctx context.Context, i invitation) error {
	for _, at := range []string{nodeAPIAt(i.Server.String()), etcdAt(i.Server.String())} {
		conn, err := (&net.Dialer{Timeout: dialTimeout}).DialContext(ctx, "tcp", at)
		if err != nil {
			return fmt.Errorf("cannot reach %s, the first host of the group %s: %w; a group's hosts must reach each "+
				"other directly: check that it runs and that its ports are open, or give this host a group of its "+
				"own, with a token from clustermesh token create", i.First, i.Cluster.Name, err)
		}
		conn.Close()
	}
	return nil
}

func (j *joiner) enterGroup(ctx context.Context, i invitation) error {
	i.apply(&j.Config)
	routes, err := underlay.ForeignRoutes()
	if err != nil {
		return err
	}
	if overlap := hiddenRoute(slices.Concat(i.Cluster.PodCIDRs, i.Cluster.ServiceCIDRs), routes); overlap != "" {
		return fmt.Errorf("the group's CIDR %s: remove that route, or give this host a group of its own", overlap)
	}
	address, err := chooseAddress(ctx, &j.Config.Node, "udp", etcdAt(i.Server.String()))
	if err != nil {
		return err
	}
	if err := j.begin(i.GroupID, i.Server.String()); err != nil {
		return err
	}
	if err := enroll(ctx, &j.Config, j.Token, i.Server, address); err != nil {
		return err
	}
	j.Print.Progress("admitted as %s at %s, with pod CIDRs %v", i.node, address, j.Config.Node.PodCIDRs)
	return j.configure()
}

// reenterGroup replaces an expired certificate, and follows a first host that has
// a new address.
func (j *joiner) reenterGroup(ctx context.Context, i invitation) error {
	cfg, err := agent.LoadConfig(configFile)
	if err != nil {
		return err
	}
	r := j.record
	err = enroll(ctx, &cfg, j.Token, i.Server, cfg.Node.Address)
	if i.reusable && errors.Is(err, nodecreds.ErrRemoved) {
		j.Print.Progress("this host was removed from the group while it was down, so it joins anew")
		return j.enterAnew(ctx, i)
	}
	if err != nil {
		return err
	}

	if server := i.Server.String(); !r.first() && r.Server != server {
		text, err := os.ReadFile(configFile)
		if err == nil {
			err = r.write(configFile, strings.ReplaceAll(string(text), etcdAt(r.Server), etcdAt(server)), 0o600)
		}
		if err != nil {
			return err
		}
		r.Server = server
	}
	if err := errors.Join(r.enter(r.Phase), j.services.stop(ctx)); err != nil {
		return err
	}
	return j.services.start(context.WithoutCancel(ctx), r, r.services()...)
}

// enterAnew gives a removed member a new identity. It keeps its exposed servers.
func (j *joiner) enterAnew(ctx context.Context, i invitation) error {
	const exposedFile = stateDir + "/host-services.json"
	exposed, _ := os.ReadFile(exposedFile) // It may have exposed none.

	if err := j.startOver(ctx, silently); err != nil {
		return err
	}
	if err := j.enterGroup(ctx, i); err != nil || exposed == nil {
		return err
	}

	return atomicfile.Write(exposedFile, exposed, 0o600)
}

func machineOf(group, server string) nodecreds.Machine {
	return nodecreds.Machine{Cluster: group, Endpoints: []string{nodeAPIAt(server)}, Files: credentials}
}

// enroll exchanges a join token for the node's certificate and, unless cfg has
// them, its pod CIDRs. The token is never stored.
func enroll(ctx context.Context, cfg *agent.Config, token string, server, address netip.Addr) error {
	e := &enrollment{Machine: machineOf(cfg.Cluster.Name, server.String()), cfg: cfg}
	e.Token = token
	e.source, _ = sourceFor(ctx, "udp", e.Endpoints[0]) // Without a route, the request fails.
	k := &nodecreds.Renewer{
		Files: credentials, Cluster: cfg.Cluster.Name, Node: cfg.Node.Name, Issuer: e,
		Claims: nodecreds.Claims{Addresses: []netip.Addr{address}, PodCIDRs: cfg.Node.PodCIDRs},
		Now:    time.Now, Log: slog.New(slog.DiscardHandler),
	}
	var err error
	poll(ctx, settleTimeout, func(ctx context.Context) bool {
		if attempt := k.Renew(ctx); err == nil || !wait.Expired(ctx) {
			err = attempt
		}
		return err == nil || errors.Is(err, nodeapi.ErrDenied)
	})
	if err != nil {
		return fmt.Errorf("the group %s did not admit this host: %w", cfg.Cluster.Name, err)
	}
	return nil
}

// enrollment is a [nodecreds.Issuer] that also asks for pod CIDRs.
type enrollment struct {
	nodecreds.Machine
	cfg    *agent.Config
	source netip.Addr
}

func (e *enrollment) Issue(ctx context.Context, r nodecreds.Request) (nodecreds.Response, error) {
	r.Source = e.source
	if len(r.PodCIDRs) == 0 {
		r.PodPools = slices.Clone(e.cfg.Cluster.PodCIDRs)
		if !hasIPv6() {
			r.PodPools = slices.DeleteFunc(r.PodPools, func(p netip.Prefix) bool { return p.Addr().Is6() })
		}
	}
	response, err := e.Machine.Issue(ctx, r)
	if err == nil {
		e.cfg.Node.PodCIDRs = response.Granted.PodCIDRs
	}
	return response, err
}
