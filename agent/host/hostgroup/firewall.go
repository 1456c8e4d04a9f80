package hostgroup

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"

	"causeway/agent"
	"causeway/identity/nodeapi"
	"causeway/internal/ifaddr"
	"causeway/internal/ports"
)

// ufw and firewalld would drop the mesh's own traffic. Their own commands open it, so that the
// rules survive a reload, and administrators see them. A rule that exists already is the
// administrator's, and is neither changed nor recorded.

// trustedSources has the private networks, and the addresses inside tunnels. Peers and further
// hosts are not known before they connect, and every port authenticates its clients.
var trustedSources = []string{
	"10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "198.18.0.0/15", "240.0.0.0/4", "fc00::/7",
}

// podLinks matches the interfaces of exposed servers and containers.
const podLinks = "cw+"

// hostPorts lists the ports on which a host serves the mesh, by protocol.
func hostPorts(cfg agent.Config, first bool) map[string][]uint16 {
	both := []uint16{cfg.Gossip.Port, cfg.Gossip.MeshPort, cmp.Or(cfg.Transit.ClusterPort, ports.TransitCluster)}
	tcp := append(slices.Clone(both), cfg.Peering.Port)
	if first {
		tcp = append(tcp, ports.EtcdClient, nodeapi.Port, ports.Holder)
	}
	return map[string][]uint16{"tcp": tcp, "udp": slices.Concat(both, cfg.Encryption.Ports, []uint16{cfg.Node.VXLANPort})}
}

// A firewallChange is a command, and the one that reverts it, if any.
type firewallChange struct{ do, undo []string }

// ufwChanges returns the rules that ufw lacks. Adding any other would replace the action and the
// comment of the existing one.
func (r *record) ufwChanges(ctx context.Context, open map[string][]uint16) (changes []firewallChange, _ error) {
	existing, err := ufwMatches(ctx)
	if err != nil {
		return nil, err
	}

	allow := func(match string, rule ...string) {
		undo := slices.Concat([]string{"ufw", "delete", "allow"}, rule)
		recorded := slices.ContainsFunc(r.Undo, func(other []string) bool { return slices.Equal(other, undo) })
		if recorded || existing[match] {
			return
		}
		do := slices.Concat([]string{"ufw", "allow"}, rule, []string{"comment", "causeway"})
		changes = append(changes, firewallChange{do, undo})
	}

	allow("in on "+podLinks, "in", "on", podLinks)
	for _, protocol := range []string{"tcp", "udp"} {
		list := strings.ReplaceAll(strings.Trim(fmt.Sprint(slices.Sorted(slices.Values(open[protocol]))), "[]"), " ", ",")
		for _, source := range trustedSources {
			match := fmt.Sprintf("from %s to any port %s proto %s", source, list, protocol)
			allow(match, "proto", protocol, "from", source, "to", "any", "port", list)
		}
	}
	return changes, nil
}

// ufwMatches returns ufw's rules as it prints them, without their actions, logging and comments.
func ufwMatches(ctx context.Context) (map[string]bool, error) {
	out, err := runTool(ctx, "ufw", "show", "added")
	if err != nil {
		return nil, err
	}

	matches := map[string]bool{}
	for line := range strings.Lines(out) {
		rule, _, _ := strings.Cut(line, " comment '")
		words := slices.DeleteFunc(strings.Fields(rule), func(word string) bool { return word == "log" || word == "log-all" })
		if len(words) > 2 && words[0] == "ufw" {
			matches[strings.Join(words[2:], " ")] = true
		}
	}
	return matches, nil
}

// firewalldChanges returns the rules that firewalld lacks. It avoids a reload, which would drop
// other programs' runtime rules.
func (r *record) firewalldChanges(ctx context.Context, open map[string][]uint16, zones []string) ([]firewallChange, error) {
	var rules []string
	for _, source := range trustedSources {
		family := "ipv4"
		if strings.Contains(source, ":") {
			family = "ipv6"
		}
		for _, protocol := range []string{"tcp", "udp"} {
			for _, port := range open[protocol] {
				rules = append(rules, fmt.Sprintf("rule family=%s source address=%s port port=%d protocol=%s accept", family, source, port, protocol))
			}
		}
	}

	changes, err := r.zoneChanges(ctx, "trusted", "interface", []string{podLinks})
	if err != nil {
		return nil, err
	}
	for _, zone := range zones {
		more, err := r.zoneChanges(ctx, zone, "rich-rule", rules)
		if err != nil {
			return nil, err
		}
		changes = append(changes, more...)
	}
	return changes, nil
}

// zoneChanges returns the changes that add values to a zone's permanent and runtime
// configuration. option is the kind of value, as in --add-OPTION.
func (r *record) zoneChanges(ctx context.Context, zone, option string, values []string) (changes []firewallChange, _ error) {
	runtime := []string{"firewall-cmd", "--zone=" + zone}
	permanent := append(slices.Clone(runtime), "--permanent")

	// A reload turns a permanent value into a runtime one, so the administrator's is never removed.
	administrators := map[string]bool{}

	for _, command := range [][]string{permanent, runtime} {
		unrecorded := slices.DeleteFunc(slices.Clone(values), func(value string) bool {
			return r.undoes(command, "--remove-"+option+"="+value)
		})
		if len(unrecorded) == 0 {
			continue
		}
		existing, err := zoneValues(ctx, command, option)
		if err != nil {
			return nil, err
		}

		var add, remove []string
		for _, value := range unrecorded {
			if slices.Contains(existing, value) {
				administrators[value] = true
				continue
			}
			add = append(add, "--add-"+option+"="+value)
			if !administrators[value] {
				remove = append(remove, "--remove-"+option+"="+value)
			}
		}

		c := firewallChange{do: slices.Concat(command, add)}
		if len(remove) > 0 {
			c.undo = slices.Concat(command, remove)
		}
		if len(add) > 0 {
			changes = append(changes, c)
		}
	}
	return changes, nil
}

// zoneValues lists a zone's interfaces, or its rich rules without the quotes that firewalld adds.
func zoneValues(ctx context.Context, command []string, option string) ([]string, error) {
	out, err := runTool(ctx, append(slices.Clone(command), "--list-"+option+"s")...)
	if option == "interface" {
		return strings.Fields(out), err
	}
	return strings.Split(strings.ReplaceAll(out, `"`, ""), "\n"), err
}

// undoes reports whether the record has a command of firewall-cmd with a removal.
func (r *record) undoes(command []string, removal string) bool {
	return slices.ContainsFunc(r.Undo, func(undo []string) bool {
		first := slices.IndexFunc(undo, func(arg string) bool { return strings.HasPrefix(arg, "--remove-") })
		return first >= 0 && slices.Equal(undo[:first], command) && slices.Contains(undo, removal)
	})
}

// findFirewall returns the missing changes of the host's active firewall, if it has one.
func (r *record) findFirewall(ctx context.Context, cfg agent.Config) (name string, changes []firewallChange, err error) {
	open := hostPorts(cfg, r.first())
	if settings, _ := os.ReadFile("/etc/ufw/ufw.conf"); bytes.Contains(settings, []byte("\nENABLED=yes")) {
		if _, err := exec.LookPath("ufw"); err == nil {
			changes, err = r.ufwChanges(ctx, open)
			return "ufw", changes, err
		}
	}

	// The command takes long to find out that the daemon is not running.
	if _, err := os.Stat("/run/firewalld"); err != nil {
		return "", nil, nil
	}
	zone, err := runTool(ctx, "firewall-cmd", "--get-default-zone")
	if err != nil {
		return "", nil, nil
	}

	// The tunnels are in the default zone, which may differ from the uplink's.
	zones := []string{zone}
	if own, err := runTool(ctx, "firewall-cmd", "--get-zone-of-interface="+ifaddr.Owner(cfg.Node.Address)); err == nil && own != zone {
		zones = append(zones, own)
	}
	changes, err = r.firewalldChanges(ctx, open, zones)
	return "firewalld", changes, err
}

// openFirewall makes the changes that neither the record nor the firewall has yet.
func (r *record) openFirewall(ctx context.Context, print Printer) error {
	cfg, err := agent.LoadConfig(configFile)
	if err != nil {
		return err
	}

	// A join that was killed may have recorded a change without making it.
	if r.Phase != joined {
		r.closeFirewall(ctx, print)
	}

	name, changes, err := r.findFirewall(ctx, cfg)
	if err != nil || len(changes) == 0 {
		return err
	}
	print.Progress("opening Causeway's ports in %s, for private networks", name)
	return r.changeFirewall(ctx, changes, func() error { return r.enter(r.Phase) })
}

// changeFirewall records each change before it makes it. A rule without a record would later
// pass for the administrator's.
func (r *record) changeFirewall(ctx context.Context, changes []firewallChange, save func() error) error {
	for _, c := range changes {
		before := r.Undo
		if c.undo != nil {
			r.Undo = append(r.Undo, c.undo)
		}
		if err := save(); err != nil {
			return err
		}

		_, failed := runTool(ctx, c.do...)
		if failed == nil {
			continue
		}

		// The command may have added some of its rules. The next attempt starts without them.
		if c.undo != nil {
			_, _ = runTool(context.WithoutCancel(ctx), c.undo...)
		}
		r.Undo = before
		if strings.Contains(failed.Error(), "IPv6 support not enabled") {
			failed = nil
		}
		if err := errors.Join(failed, save()); err != nil {
			return err
		}
	}
	return nil
}

// closeFirewall only warns, because the firewall may have been stopped or removed.
func (r *record) closeFirewall(ctx context.Context, print Printer) {
	var failed error
	for _, undo := range slices.Backward(r.Undo) {
		if _, err := runTool(ctx, undo...); !errors.Is(err, exec.ErrNotFound) {
			failed = cmp.Or(failed, err)
		}
	}
	r.Undo = nil
	if failed != nil {
		print.Warning("remove Causeway's rules from the host's firewall yourself: %v", failed)
	}
}

// runTool returns a command's output, in English.
func runTool(ctx context.Context, argv ...string) (string, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Stderr = &stderr
	cmd.Env = append(os.Environ(), "LC_ALL=C")
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%.200s: %w: %s", strings.Join(argv, " "), err, bytes.TrimSpace(stderr.Bytes()))
	}
	return string(bytes.TrimSpace(out)), err
}
