package e2e

import (
	"fmt"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// hostNetworks gives a machine an IPv6 address, two servers, and a second network with a
// third. That network has the CIDR of east's pods. $1 is the machine's IPv6 address.
const hostNetworks = `cat >/etc/networks.sh <<END
ip address add $1/64 dev eth0 nodad
ip netns add back
ip link add eth1 type veth peer eth0 netns back
ip address add 10.1.0.1/16 dev eth1
ip address add fd99::1/64 dev eth1 nodad
ip link set eth1 up
ip -n back address add 10.1.1.50/16 dev eth0
ip -n back address add fd99::50/64 dev eth0 nodad
ip -n back link set lo up
ip -n back link set eth0 up
ip -n back route add default via 10.1.0.1
ip -n back route add default via fd99::1
setsid -f ip netns exec back clustermesh testbed serve --name back
setsid -f clustermesh testbed serve --name host
setsid -f clustermesh testbed serve --name allowed --listen :2222
END
cat >/etc/systemd/system/networks.service <<END
[Unit]
Before=network.target causeway-agent.service causeway-kvstore.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=sh -e /etc/networks.sh
[Install]
WantedBy=multi-user.target
END
systemctl enable --now networks`

// ufwSetup does what the package's scripts and an administrator do.
const ufwSetup = `cp /usr/share/ufw/iptables/*.rules /usr/share/ufw/ufw.conf /etc/ufw
ufw allow 2222/tcp
ufw --force enable
systemctl enable ufw`

const firewalldSetup = `cd /usr/share/polkit-1/actions
ln -s org.fedoraproject.FirewallD1.server.policy.choice org.fedoraproject.FirewallD1.policy
systemctl daemon-reload
systemctl enable --now firewalld
firewall-cmd --add-port 2222/tcp
firewall-cmd --runtime-to-permanent`

// dockerSetup starts one container with published ports, and one without. The daemon's options
// are for a machine that is itself a container. It starts after Causeway's agent, which
// is the order in which it has found forwarding enabled.
const dockerSetup = `mkdir -p /srv/web/bin /etc/docker
cp /bin/busybox /srv/web/bin
echo container >/srv/web/index.html
echo '{"storage-driver": "vfs", "exec-opts": ["native.cgroupdriver=cgroupfs"]}' >/etc/docker/daemon.json
cat >/etc/systemd/system/docker.service <<END
[Unit]
After=networks.service ufw.service causeway-agent.service
[Service]
Type=notify
ExecStartPre=sh -c '! systemctl -q is-enabled causeway-agent || until ip link show causeway0; do sleep 0.2; done'
ExecStart=/usr/sbin/dockerd --oom-score-adjust 0
[Install]
WantedBy=multi-user.target
END
systemctl enable --now docker
tar -cC /srv/web . | docker import - web
docker network create --subnet 172.19.0.0/24 private
docker run -d --restart always -p 8081:80 -p 127.0.0.1:8082:80 web /bin/busybox httpd -f
docker run -d --restart always --network private --ip 172.19.0.2 web /bin/busybox httpd -f`

// probeAll prints, for each argument, who responds there.
const probeAll = `for at; do (echo "$at $(curl -gs -m 3 http://$at/ | grep -o 'back\|host\|allowed\|container\|lan\|east' | head -1)") &
done | sort`

// closedHost is a machine with other software on it, and a neighbor that routes through it.
type closedHost struct {
	joinBed
	name, ipv6 string
}

// reach returns what the neighbor and the host can reach.
func (h closedHost) reach() string {
	ipv4 := h.addressOf(h.name).String()
	lan := h.addressOf("lan").String()
	behind := "10.1.1.50:8080 [fd99::50]:8080 172.17.0.2:80 172.19.0.2:80 "
	own := fmt.Sprintf("%[1]s:8080 %[1]s:2222 %[1]s:8081 %[1]s:8082 [%[2]s]:8080 [%[2]s]:2222", ipv4, h.ipv6)

	h.on("lan", fmt.Sprintf("ip neighbor flush all; ip route replace default via %s; ip route replace default via %s", ipv4, h.ipv6))
	return "from the neighbor:\n" + h.on("lan", "set -- "+behind+own+"\n"+probeAll) +
		"from the host:\n" + h.on(h.name, "set -- "+behind+"127.0.0.1:8082 "+lan+":8080 [fd98::1]:8080\n"+probeAll)
}

func (h closedHost) wantReach(when, before string) {
	h.Helper()
	h.eventually(when+", the same addresses are reachable", func() string {
		if now := h.reach(); now != before {
			return fmt.Sprintf("they are\n%s\ninstead of\n%s", now, before)
		}
		return ""
	})
}

// wantMeshClosed checks what the join has added to the host.
func (h closedHost) wantMeshClosed() {
	h.Helper()
	h.on(h.name, "clustermesh service expose default/site --port 8080")
	h.comesTo(h.name, callShop, fromShop)
	h.comesTo("east/pod:client", callSite, "host")

	endpoint := strings.TrimSpace(h.on(h.name, `clustermesh service exposed -o json | tr -d ' \n' | sed 's/.*"ips":\["\([^"]*\).*/\1/'`))
	h.prints(h.name, "", "curl -sS -m 3 http://"+endpoint+":8080/", "host")
	h.rejects("lan", "", "curl -sS -m 2 http://"+endpoint+":8080/", "curl: (")

	const lookup = "dig +time=2 +tries=1 +short @169.254.1.53 shop.default.svc.cluster.local"
	h.prints(h.name, "", lookup, ".")
	h.rejects("lan", "", lookup, "169.254.1.53")
}

// What a host and its neighbor can reach does not change with a join, a reboot or a leave.
func TestJoinLeavesAHostClosed(t *testing.T) {
	testenv.Release(t, testenv.Hosts)
	testenv.Tools(t, "apt-get", "dig", "iptables", "python3", "dbus-daemon")
	parallel(t)

	b := newJoinBed(t, testbed.Options{})
	b.boot("lan", testbed.MachineOptions{})
	b.on("lan", "ip address add fd98::1/64 dev eth0 nodad")
	b.serve("lan")

	for i, c := range []struct {
		name, packages, setup string
		// want has lines of the result, so that the test cannot pass with nothing reachable.
		want []string
	}{
		{"bare", "", "", []string{"[fd98::10]:8080 host", "10.1.1.50:8080 \n"}},
		{"docker", "docker.io busybox-static", dockerSetup, []string{":8081 container", "172.19.0.2:80 \n"}},
		{"ufw", "ufw", ufwSetup, []string{"[fd98::12]:2222 allowed", "[fd98::12]:8080 \n"}},
		{"firewalld", "firewalld", firewalldSetup, []string{"[fd98::13]:2222 allowed", "[fd98::13]:8080 \n"}},
	} {
		b.stage(c.name, func(b joinBed) {
			h := closedHost{b, c.name, fmt.Sprint("fd98::", 10+i)}
			b.boot(h.name, testbed.MachineOptions{})
			defer b.do(b.machines.Remove, h.name)
			b.on(h.name, "set -- "+h.ipv6+"\n"+hostNetworks)
			if c.packages != "" {
				b.unpack(h.name, downloadPackages(b.T, c.packages))
				b.on(h.name, c.setup)
			}

			var before string
			b.eventually("the servers are up", func() string {
				before = h.reach()
				for _, line := range append(c.want, "10.1.1.50:8080 back", "[fd99::50]:8080 back", "[fd98::1]:8080 lan") {
					if !strings.Contains(before, line) {
						return fmt.Sprintf("%q is missing from\n%s", line, before)
					}
				}
				return ""
			})
			b.Log(before)

			b.prints(h.name, b.peeringToken(), "clustermesh join", "has joined")
			h.wantReach("after the join", before)
			h.wantMeshClosed()

			b.do(b.machines.Reboot, h.name)
			b.comesTo(h.name, callShop, fromShop)
			h.wantReach("after a reboot", before)
			h.wantMeshClosed()

			if c.name == "bare" { // The others would lose their own rules.
				b.on(h.name, "systemctl stop causeway-agent; nft flush ruleset")
				h.wantReach("after a flush", before)
				b.rejects("lan", "", "dig +time=2 +tries=1 @169.254.1.53 shop.default.svc.cluster.local", "timed out")
				b.on(h.name, "systemctl start causeway-agent; clustermesh status --wait 1m")
			}

			b.prints(h.name, "", "clustermesh leave", "has left")
			h.wantReach("after leave", before)
			b.on(h.name, "! { ufw status; firewall-cmd --list-all-zones; } 2>&1 | grep 'causeway\\|cw+\\|port=.4789'")
		})
	}
}

// A network may appear on any host of a group, and after the peer that has its CIDR.
func TestHostKeepsALaterNetwork(t *testing.T) {
	testenv.Release(t, testenv.Hosts)
	parallel(t)

	b := newJoinBed(t, testbed.Options{})
	b.boot("vm1", testbed.MachineOptions{})
	b.boot("vm2", testbed.MachineOptions{})
	b.feed("vm1", b.peeringToken(), "clustermesh join --group vms")
	b.addToGroup("vm1", "vm2")
	b.offer("vm2")
	b.works("vm2")

	b.on("vm2", "set -- fd98::2\n"+hostNetworks)
	b.comesTo("vm2", "curl -sS -m 2 http://10.1.1.50:8080/", "back")
	b.works("vm2")
	b.comesTo("vm1", callShop, fromShop)
	b.allHealthy("vm1", "vm2")
}

// Behind NAT, all of the mesh's traffic arrives inside the tunnel, where ufw sees it too.
func TestHostWithUFWJoinsBehindNAT(t *testing.T) {
	testenv.Release(t, testenv.Hosts)
	testenv.Tools(t, "apt-get", "haproxy", "iptables", "python3")
	parallel(t)

	b := newJoinBed(t, westDialsEast(testbed.Options{Clusters: []string{"east", "west"}, NodeCredentials: true}))
	debs := downloadPackages(t, "ufw")
	for _, name := range []string{"vm1", "vm2"} {
		b.boot(name, testbed.MachineOptions{NAT: "office"})
		b.unpack(name, debs)
		b.on(name, ufwSetup)
	}

	// Another firewall lets the join get as far as its last check.
	token := b.peeringToken()
	b.on("vm1", `nft 'table inet other { chain input { type filter hook input priority 0; udp dport 4789 drop; }; }'`)
	b.rejects("vm1", token, "clustermesh join --group vms --introduce", "this host was restored")
	b.on("vm1", "nft delete table inet other; ! ufw status | grep causeway")

	b.wantPrinted(b.feed("vm1", token, "clustermesh join --group vms --introduce"), "vm1 has joined")
	b.addToGroup("vm1", "vm2")
	b.offer("vm2")
	b.works("vm2")
	b.allHealthy("vm1", "vm2")
}
