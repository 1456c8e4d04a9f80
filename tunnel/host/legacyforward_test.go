package host

import (
	"net/netip"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/tunnel/internal/tunneltest"
)

func TestLegacyForwardPolicyIsReportedWithItsFix(t *testing.T) {
	testenv.Tools(t, "iptables-legacy")
	s := newNATTopology(t)
	s.serve()
	cfg := FirewallConfig{VXLANPort: 4789, PodLinks: "cw", PodCIDRs: []netip.Prefix{
		netip.MustParsePrefix("10.1.1.0/24"), netip.MustParsePrefix("fd00:10:1:1::/64"),
	}}
	s.firewall(cfg)

	run := func(line string) {
		tunneltest.In(t, s.node, func() {
			words := strings.Fields(line + " -w")
			if out, err := exec.Command(words[0], words[1:]...).CombinedOutput(); err != nil {
				t.Errorf("%s: %v: %s", line, err, out)
			}
		})
	}
	problems := func() (text string) {
		tunneltest.In(t, s.node, func() {
			f, err := NewFirewall(cfg)
			must(t, err)
			defer f.Close()
			text = strings.Join(f.Problems().Messages(), "\n")
		})
		return text
	}

	for i, program := range []string{"iptables-legacy", "ip6tables-legacy"} {
		server := netip.AddrPortFrom(streetOutside[i], 7)
		run(program + " -P FORWARD DROP")
		run(program + " -A FORWARD -i docker0 -j ACCEPT")
		run(program + " -A INPUT -i cw+ -j ACCEPT")
		if got := problems(); got != "" {
			t.Errorf("before anything is dropped: %s", got)
		}

		testenv.Eventually(t, "the policy of "+program+" is reported", func() bool {
			_, err := s.askWithin(50*time.Millisecond, "udp", server, 1)
			return err != nil && strings.Contains(problems(), program)
		})

		for _, command := range regexp.MustCompile(`"(.+?)"`).FindAllStringSubmatch(problems(), -1) {
			run(command[1])
		}
		if _, err := s.ask("udp", server, 1); err != nil || problems() != "" {
			t.Errorf("after following the advice: %v, %s", err, problems())
		}
	}
}
