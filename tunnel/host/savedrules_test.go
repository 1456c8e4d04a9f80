package host

import (
	"errors"
	"log/slog"
	"net/netip"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/tunnel/internal/conntrack"
	"causeway/tunnel/internal/tunneltest"
	"causeway/tunnel/upkeep"
	"causeway/tunnel/vxlan"
)

// runNft runs nft in the calling thread's namespace.
func runNft(t *testing.T, input string, args ...string) string {
	t.Helper()
	var problems strings.Builder
	cmd := exec.Command("nft", args...)
	cmd.Stdin = strings.NewReader(input)
	cmd.Stderr = &problems

	out, err := cmd.Output()
	if err != nil {
		t.Errorf("nft %s: %v\n%s", args, err, &problems)
	}
	return string(out)
}

// listedLines returns the ruleset's lines, sorted, because a rewritten table moves to the end.
func listedLines(t *testing.T) string {
	// nft drops a redundant match when it loads a rule, and orders iptables' states differently.
	same := strings.NewReplacer("meta nfproto ipv4 ip ", "ip ", "related,established", "established,related")
	lines := strings.Split(same.Replace(runNft(t, "", "--stateless", "list", "ruleset")), "\n")
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}

// savedTable installs one of two versions of a table, and returns its upkeep.
type savedTable func(t *testing.T, version byte) func(*upkeep.Repairs) error

func savedFirewall(cfg FirewallConfig) savedTable {
	return func(t *testing.T, version byte) func(*upkeep.Repairs) error {
		cfg.VXLANPort = vxlan.DefaultPort + uint16(version)
		f, err := NewFirewall(cfg)
		must(t, errors.Join(err, f.Ensure()))
		t.Cleanup(func() { f.Close() })
		return f.Keep
	}
}

func savedGateway(cfg GatewayRulesConfig, removed bool) savedTable {
	return func(t *testing.T, version byte) func(*upkeep.Repairs) error {
		g, err := NewGatewayRules(cfg)
		must(t, err)
		t.Cleanup(func() { g.Close() })

		ips := versionedIPs(version)
		must(t, g.Serve(ips, []netip.AddrPort{netip.AddrPortFrom(ips[0], 0), netip.AddrPortFrom(ips[1], 443)}))
		if removed && version > 0 {
			must(t, g.Clear())
		}
		return g.Keep
	}
}

func savedRestrictions(withoutFIB, removed bool) savedTable {
	return func(t *testing.T, version byte) func(*upkeep.Repairs) error {
		r, err := NewRestrictedRules()
		must(t, err)
		t.Cleanup(func() { r.Close() })
		if withoutFIB {
			r.switchRules()
		}

		var keys []lb.FrontendKey
		for _, ip := range versionedIPs(version) {
			keys = append(keys, lb.FrontendKey{Address: ip, Port: 80 + uint16(version), Protocol: l4.TCP})
		}
		if removed && version > 0 {
			keys = nil
		}
		_, err = r.Set(Restrictions{Proxied: keys, Translated: keys, NodePorts: keys}, true)
		must(t, err)
		return r.Keep
	}
}

func versionedIPs(version byte) []netip.Addr {
	return []netip.Addr{netip.AddrFrom4([4]byte{10, 96, 0, 1 + version}), netip.AddrFrom16([16]byte{0xfd, 15: 1 + version})}
}

func savedTables() map[string]savedTable {
	cidrs := []netip.Prefix{netip.MustParsePrefix("10.1.0.0/20"), netip.MustParsePrefix("fd10:1::/64")}
	cni := savedFirewall(FirewallConfig{PodLinks: "cw", PodCIDRs: cidrs, Exclude: cidrs})
	chained := func(node netip.Addr, numbered bool) savedTable {
		return savedFirewall(FirewallConfig{PeerClients: &PeerClientRules{Node: node}, Chained: &ChainedRules{
			Node: node, Ports: []uint16{51871}, Numbered: numbered, PodSides: streetPod, Shadows: cidrs, ENIMark: 0x80,
		}})
	}

	return map[string]savedTable{
		"cni": cni,
		"cni with a closed FORWARD chain": func(t *testing.T, version byte) func(*upkeep.Repairs) error {
			runNft(t, "table ip filter { chain FORWARD { type filter hook forward priority 0; policy drop; }; }", "-f", "-")
			return cni(t, version)
		},
		"chained":                     chained(tunneltest.Self, false),
		"numbered":                    chained(tunneltest.Self, true),
		"chained on IPv6":             chained(streetNode[1], false),
		"gateway":                     savedGateway(GatewayRulesConfig{PodLinks: "cw"}, false),
		"chained gateway":             savedGateway(GatewayRulesConfig{Chained: true}, false),
		"deleted gateway":             savedGateway(GatewayRulesConfig{PodLinks: "cw"}, true),
		"access controls":             savedRestrictions(false, false),
		"access controls without FIB": savedRestrictions(true, false),
		"deleted access controls":     savedRestrictions(false, true),
		"peers' nodes": func(t *testing.T, version byte) func(*upkeep.Repairs) error {
			r, err := NewPeerNodeRules(cidrs)
			must(t, err)
			t.Cleanup(func() { r.Close() })
			_, err = r.Set(versionedIPs(version), true)
			must(t, err)
			return r.Keep
		},
		"L7 Services": func(t *testing.T, version byte) func(*upkeep.Repairs) error {
			l, err := NewLocalAddresses(tunneltest.Self, nil)
			must(t, errors.Join(err, l.Untrack()))
			t.Cleanup(func() { l.Close() })
			for _, ip := range versionedIPs(version) {
				must(t, l.Update(t.Context(), lb.Frontend{Address: ip, ClusterID: 1, L7: true}))
			}
			return l.Keep
		},
		"joined host": func(t *testing.T, version byte) func(*upkeep.Repairs) error {
			g, err := NewHostGuard(HostGuardConfig{
				Internal: cidrs, Routed: cidrs[version:], IPv6: true, File: filepath.Join(t.TempDir(), "forwarding"),
			})
			must(t, errors.Join(err, g.Ensure()))
			t.Cleanup(func() { g.Close() })
			return g.Keep
		},
		"forwarders": func(t *testing.T, version byte) func(*upkeep.Repairs) error {
			rules := ForwarderFirewall{PodLinks: "cw", Kubernetes: version == 0}
			must(t, rules.Ensure())
			return func(*upkeep.Repairs) error { return rules.Ensure() }
		},
	}
}

// Administrators save a firewall with "nft list ruleset". The file must load again, and the
// agent must replace what it has of Causeway's.
func TestSavedRulesetLoads(t *testing.T) {
	testenv.Tools(t, "nft")
	for name, install := range savedTables() {
		t.Run(name, func(t *testing.T) {
			tunneltest.InNode(t, func() {
				lo, err := netlink.LinkByName("lo")
				must(t, errors.Join(err, netlink.LinkSetUp(lo)))

				install(t, 0)
				saved := runNft(t, "", "list", "ruleset")
				before := listedLines(t)
				if !strings.Contains(saved, "table inet causeway") {
					t.Errorf("there is no table in\n%s", saved)
				}
				runNft(t, "flush ruleset\n"+saved, "-f", "-")
				if after := listedLines(t); after != before {
					t.Errorf("the loaded rules are\n%s\ninstead of\n%s", after, before)
				}

				keep := install(t, 1)
				current := listedLines(t)
				runNft(t, "flush ruleset\n"+saved, "-f", "-")
				repairs := upkeep.NewRepairs(slog.New(slog.DiscardHandler))
				must(t, errors.Join(keep(repairs), keep(repairs)))
				if after := listedLines(t); after != current {
					t.Errorf("after an older ruleset was loaded, the rules are\n%s\ninstead of\n%s", after, current)
				}
				if n := repairs.Counts()["firewall"]; n > 1 {
					t.Errorf("the table was repaired %d times", n)
				}
			})
		})
	}
}

// A block ends with its agent, so a saved one must not return after a boot.
func TestSavedBlocksLoadAndVanish(t *testing.T) {
	testenv.Tools(t, "nft")
	tunneltest.InNode(t, func() {
		f, err := NewFirewall(FirewallConfig{PodLinks: "cw"})
		must(t, err)
		defer f.Close()

		server := conntrack.Destination{Protocol: unix.IPPROTO_UDP, Address: netip.AddrPortFrom(streetOutside[1], 53)}
		blocks := blockList{firewall: f}
		var rejected uint64
		must(t, blocks.replace([]conntrack.Client{{Source: streetPod[0]}, {Source: streetPod[1], To: server}}, &rejected, &rejected))
		saved := runNft(t, "", "list", "ruleset")
		blocks.close()

		tunneltest.InNode(t, func() {
			runNft(t, saved, "-f", "-")
			if now := runNft(t, "", "list", "ruleset"); now != "" || !strings.Contains(saved, sharesTable) {
				t.Errorf("after loading\n%s\nthe rules are\n%s", saved, now)
			}
		})
	})
}
