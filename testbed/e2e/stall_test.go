package e2e

import (
	"fmt"
	"strings"
	"testing"

	"causeway/agent"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/observe/api"
	"causeway/testbed"
)

// stallRules drop WireGuard's data packets (type 4) to the first slot's device, and pass
// its handshakes. That is how a stalled device looks from outside.
const stallRules = `add table inet stall; add chain inet stall in { type filter hook input priority 0; }; ` +
	`add rule inet stall in udp dport 51871 @th,64,8 4 drop`

// A device that decrypts nothing is named as the cause, and replaced.
func TestStalledWireGuard(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	testenv.Tools(t, "nft")
	for _, automatic := range []bool{true, false} {
		t.Run(fmt.Sprint("automatic=", automatic), func(t *testing.T) {
			t.Parallel()
			m := apartWith(t, testbed.Options{})
			for _, cluster := range []string{"east", "west"} {
				if !automatic {
					m.configure(identity.NodeName{Cluster: cluster, Node: "node1"}, func(c *agent.Config) { c.Encryption.RotateEvery = "0" })
				}
			}
			east := m.server("east", "node1", "shop")
			west := m.server("west", "node1", "shop")
			m.connect("east", "west")
			m.talk(east, west)
			before := m.devices("east/node1")

			m.command("east/node1", "nft", stallRules)
			if !automatic {
				m.waitPrinted("east/node1", "none of its packets are decrypted", "status", "--verbose")
				status := askAgent(m, "east/node1", func(c *api.Client) (*api.Status, error) { return c.Status(m.Context()) })
				if problems := strings.Join(status.Problems, "\n"); strings.Contains(problems, "VXLAN") {
					t.Errorf("status also blames the VXLAN port:\n%s", problems)
				}
				m.rotate("east/node1")
			}

			m.eventually("east has a new device", func() string {
				if now := m.devices("east/node1"); len(now) != 1 || now[0] == before[0] {
					return fmt.Sprint(now)
				}
				return ""
			})
			m.talk(east, west)
			m.waitHealthy("east", "west")
		})
	}
}
