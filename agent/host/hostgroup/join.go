package hostgroup

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"sigs.k8s.io/yaml"

	"causeway/agent"
	"causeway/datapath"
	"causeway/internal/ifaddr"
	"causeway/internal/ports"
	"causeway/observe/api"
	"causeway/tunnel/host"
)

// Printer shows lines to the user.
type Printer struct {
	Progress, Warning func(format string, args ...any)
}

// Options configures [Join].
type Options struct {
	// Token is a peering token, which starts a group, or a join token of a group.
	Token string
	// Config has the settings that the user chose. Join fills in the others.
	Config agent.Config
	// Connect uses a peering token. It may connect to the token's cluster, and still
	// fail for one of that cluster's peers.
	Connect func(ctx context.Context, admin *api.Client) (connected bool, err error)
	// Complete, if set, is Connect for a repeated join, with the Missing of [api.ConnectRequest].
	Complete func(ctx context.Context, admin *api.Client, missing string) (connected bool, err error)
	// Customized is true if Config is from a file, and Isolated if the group is to connect
	// only with the token's cluster.
	Customized, Isolated bool
	Print                Printer
}

// IsJoinToken reports whether a token adds a host to an existing group.
func IsJoinToken(token string) bool {
	return strings.HasPrefix(token, joinTokenPrefix) || strings.HasPrefix(token, groupTokenPrefix)
}

// joiner is the state of a [Join].
type joiner struct {
	Options
	// record is nil until the host is changed.
	record   *record
	services supervisor
	// introduced lists the clusters that the token's cluster should introduce.
	introduced []string
}

// Join makes this host a node of a group. If it fails, it undoes its changes. It
// can be repeated, and resumes after it was killed.
func Join(ctx context.Context, o Options) error {
	r, unlock, err := open()
	if err != nil {
		return err
	}
	defer unlock()
	j := &joiner{Options: o, record: r, services: findSupervisor()}
	run, err := j.prepare(ctx)
	if err != nil {
		return err
	}
	if err = run(ctx); err == nil {
		return j.finish()
	}
	if ctx.Err() != nil {
		err = fmt.Errorf("interrupted (%w)", ctx.Err())
	}
	switch {
	case j.record == nil:
		return fmt.Errorf("%w; this host was not changed", err)
	case j.record.Phase == joined:
		return err
	}
	j.Print.Progress("rolling back")
	if failed := remove(ctx, j.record, j.services, abandon, j.Print); failed != nil {
		return fmt.Errorf("%w; the rollback failed too, so run clustermesh leave: %w", err, failed)
	}
	return fmt.Errorf("%w; this host was restored", err)
}

// prepare checks the input and the host, and returns the steps for this token.
func (j *joiner) prepare(ctx context.Context) (run func(context.Context) error, err error) {
	if err := errors.Join(checkSettings(j.Config), datapath.Check(host.ProbeNftables)); err != nil {
		return nil, err
	}
	if err := j.clearLeftovers(ctx); err != nil {
		return nil, err
	}
	if r := j.record; r == nil {
		err = checkUnused()
	} else if differs(j.Config.Cluster.Name, r.Group) || differs(j.Config.Node.Name, r.Node) {
		err = r.errMember()
	} else if j.Customized && r.Phase == joined {
		err = checkSameSettings(j.Config)
	}
	switch {
	case err != nil:
		return nil, err
	case IsJoinToken(j.Token):
		return j.asMember()
	}
	return j.asFirst()
}

// clearLeftovers removes the state of an interrupted command, or of the member that an image was made from.
func (j *joiner) clearLeftovers(ctx context.Context) error {
	r := j.record
	if r == nil {
		return nil
	}

	switch copied := r.checkOriginal(ctx); {
	case copied != nil && r.first(): // It may be the only backup of the group's CA.
		return copied
	case copied != nil:
		j.Print.Progress("removing the state that was copied from %s, with its exposed servers; a failed join does not restore it", r.Node)
		return j.startOver(ctx, silently)
	case r.Phase == incomplete:
		j.Print.Progress("cleaning up after an interrupted join or leave")
		return j.startOver(ctx, abandon)
	}
	return nil
}

func (j *joiner) startOver(ctx context.Context, how removal) error {
	if err := remove(ctx, j.record, j.services, how, j.Print); err != nil {
		return err
	}
	j.record = nil
	return nil
}

// checkSameSettings rejects settings that a repeated join would ignore.
func checkSameSettings(wanted agent.Config) error {
	var want, have map[string]any
	text, err := yaml.Marshal(wanted)
	if err != nil {
		return err
	}
	current, err := os.ReadFile(configFile)
	if err != nil {
		return err
	}
	if err := errors.Join(yaml.Unmarshal(text, &want), yaml.Unmarshal(current, &have)); err != nil {
		return err
	}

	if setting := firstDifference(want, have); setting != "" {
		return fmt.Errorf("this host has joined with another value of %s, and --config applies only to the first join: "+
			"edit %s, and restart the agent", setting, configFile)
	}
	return nil
}

func differs(chosen, actual string) bool { return chosen != "" && chosen != actual }

func (r *record) errMember() error {
	return fmt.Errorf("this host is already node %s of the group %s: run clustermesh leave first", r.Node, r.Group)
}

// begin makes the first change to the host.
func (j *joiner) begin(groupID, server string) error {
	j.record = &record{
		Group: j.Config.Cluster.Name, GroupID: groupID, Node: j.Config.Node.Name, Server: server,
		Files: map[string]*string{}, Sysctls: readSysctls(),
	}
	return j.record.enter(incomplete)
}

// sourceFor returns the address from which this host reaches an endpoint. It
// sends nothing.
func sourceFor(ctx context.Context, network, endpoint string) (netip.Addr, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, endpoint)
	if err != nil {
		return netip.Addr{}, err
	}
	defer conn.Close()
	return conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap(), nil
}

// chooseAddress returns the node's current address. Unless the user has chosen
// one, it configures the node to follow the interface that leads to an endpoint.
func chooseAddress(ctx context.Context, n *agent.NodeConfig, network, endpoint string) (netip.Addr, error) {
	switch {
	case n.Interface != "":
		return ifaddr.Of(n.Interface)
	case n.Address.IsValid():
		own, err := net.InterfaceAddrs()
		has := func(a net.Addr) bool { return strings.HasPrefix(a.String(), n.Address.String()+"/") }
		if err == nil && (!n.Address.IsGlobalUnicast() || !slices.ContainsFunc(own, has)) {
			err = fmt.Errorf("%s is not an address at which other machines reach an interface of this host", n.Address)
		}
		return n.Address, err
	}
	source, err := sourceFor(ctx, network, endpoint)
	if err != nil {
		return source, fmt.Errorf("find this host's address: %w: set it with --address", err)
	}
	n.Interface = ifaddr.Owner(source)
	if n.Interface == "" {
		n.Address = source
	}
	return source, nil
}

// etcdAt is not at 2379, which the host's own software may use.
func etcdAt(host string) string { return net.JoinHostPort(host, strconv.Itoa(ports.EtcdClient)) }

const configHeader = "# Written by \"clustermesh join\". You can add settings, and then restart the agent.\n"

// configure writes the agent's configuration.
func (j *joiner) configure() error {
	j.Config.KVStore.Endpoints = []string{"https://" + etcdAt(j.record.Server)}
	j.Config.NodeCredentials.Enabled = true
	text, err := yaml.Marshal(j.Config)
	if err == nil {
		err = j.record.write(configFile, configHeader+string(text), 0o600)
	}
	if err == nil {
		_, err = agent.LoadConfig(configFile)
	}
	if err != nil {
		return err
	}
	return j.record.enter(configured)
}

func (j *joiner) finish() error {
	r := j.record
	verb := "has joined"
	if r.Phase == joined {
		verb = "is in"
	}
	if err := r.enter(joined); err != nil {
		return err
	}
	if _, plain := j.services.(*builtin); plain {
		j.Print.Warning("systemd is not running: have this host run \"clustermesh join --resume\" at boot")
	}
	j.Print.Progress("%s %s the group %s", r.Node, verb, r.Group)
	return nil
}

// Resume starts the services of a host that has joined.
func Resume(ctx context.Context, print Printer) error {
	return resume(ctx, print, func(r *record, _ supervisor) error { return r.checkOriginal(ctx) })
}

// resume starts the services if admit agrees.
func resume(ctx context.Context, print Printer, admit func(*record, supervisor) error) error {
	r, unlock, err := open()
	if err != nil {
		return err
	}
	defer unlock()
	if r == nil || r.Phase != joined {
		return errNotJoined
	}

	services := findSupervisor()
	if err := admit(r, services); err != nil {
		// The agent then explains it in status, and restores the machine's DNS.
		return errors.Join(err, services.start(ctx, r, agentService))
	}
	if err := r.openFirewall(ctx, print); err != nil {
		print.Warning("%v", err) // At boot, the interface may have no address yet.
	}
	if err := start(ctx, services, r, r.services()...); err != nil {
		return err
	}
	print.Progress("%s is running in the group %s", r.Node, r.Group)
	return nil
}

var errNotJoined = errors.New("this host has not joined a group: run clustermesh join with a token")
