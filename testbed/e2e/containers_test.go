package e2e

import (
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
)

// podmanSetup builds a root file system. The settings other than network_backend
// are for a machine that is itself a container.
const podmanSetup = `mkdir -p /srv/web/bin /srv/web/etc
cp /bin/busybox /srv/web/bin
chroot /srv/web /bin/busybox --install -s /bin
echo served by Podman >/srv/web/index.html
cat >/etc/containers/storage.conf <<END
[storage]
driver = "vfs"
runroot = "/run/containers"
graphroot = "/var/lib/containers/storage"
END
cat >/etc/containers/containers.conf <<END
[network]
network_backend = "cni"
[containers]
pids_limit = 0
default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]
END`

func TestContainersOnAHost(t *testing.T) {
	testenv.Release(t, testenv.Hosts)
	parallel(t)
	b := newNamesBed(t, "podman containerd runc busybox-static")
	b.sh(podmanSetup)
	b.sh(`clustermesh network create web --namespace default --labels app=web
		podman run -d --name web_1 --network web --rootfs /srv/web httpd -f -p 8080`)
	web := strings.ReplaceAll(shop, "shop", "web")
	b.declare(namesVM, web)
	applied, err := policyBed{b.mesh}.agent("east").ApplyServices(t.Context(), []byte(web))
	if err != nil {
		b.Fatal(err)
	}
	fromPod := func(b namesBed, want string) {
		b.Helper()
		for _, host := range []string{applied[0].ClusterIPs[0], "[" + applied[0].ClusterIPs[1] + "]"} {
			b.comesTo("east/pod:client", "curl -gsS -m 2 http://"+host, want)
		}
	}
	const served, fetch = "served by Podman", "podman exec web_1 timeout 5 wget -qSO- "
	b.step("backend", func(b namesBed) {
		fromPod(b, served)
		b.now("clustermesh endpoint list", "web-1")
		b.now("curl -sS -m 3 web.default.svc.cluster.local", served)
	})
	b.step("client", func(b namesBed) {
		for _, name := range []string{"shop", "shop.default", "shop.default.svc.clusterset.local"} {
			b.now(fetch+"http://"+name, fromShop)
		}
		b.now(fetch+"http://www.example.com", "the outside")
	})
	b.step("published port", func(b namesBed) {
		b.rejects(namesVM, "", "podman run --rm -p 8081:8080 --network web --rootfs /srv/web true", "does not publish ports")
	})
	b.step("policy", func(b namesBed) {
		b.feed(namesVM, `apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: job, namespace: batch}
spec:
  endpointSelector: {matchLabels: {app: job}}
  egress:
  - toCIDR: [169.254.1.53/32]
    toPorts: [{ports: [{port: "53", protocol: ANY}], rules: {dns: [{matchPattern: "*"}]}}]
  - toFQDNs: [{matchName: www.example.com}]`, "clustermesh policy apply -f -")
		b.sh("CNI_ARGS='CAUSEWAY_NAMESPACE=batch;CAUSEWAY_LABELS=app=job' podman run -d --name job --network web --rootfs /srv/web sleep 1h")
		b.soon("podman exec job timeout 2 wget -O- http://shop.default.svc.cluster.local; clustermesh policy drops", "job")
		b.soon("podman exec job timeout 5 wget -qO- http://www.example.com", "the outside")
		b.sh("podman rm -f -t 0 job")
	})
	b.step("restarts", func(b namesBed) {
		b.sh("systemctl stop causeway-agent")
		b.now(fetch+"http://shop", fromShop)
		b.sh("systemctl start causeway-agent; clustermesh status --wait 1m")
		fromPod(b, served)
		b.do(b.machines.Reboot, namesVM)
		b.soon("podman start web_1 && echo started", "started")
		fromPod(b, served)
	})
	b.step("removal", func(b namesBed) {
		if left := b.sh("podman rm -f -t 0 web_1; clustermesh endpoint list"); strings.Contains(left, "web-1") {
			b.Errorf("the endpoint is left:\n%s", left)
		}
	})
	b.step("containerd", func(b namesBed) {
		b.sh("rm -f /etc/cni/net.d/*podman*; echo served by containerd >/srv/web/index.html; systemd-run containerd")
		b.soon("ctr version", "Server:")
		b.sh("ctr run -d --null-io --cni --cpu-shares 0 --rootfs /srv/web web2 /bin/httpd -f -p 8080")
		fromPod(b, "served by containerd")
		b.sh("ctr task kill -s KILL web2") // This sends no DEL.
		b.soon("clustermesh endpoint list | grep -c web2", "0")
	})
	b.step("leave", func(b namesBed) {
		b.sh("clustermesh leave; test ! -L /opt/cni/bin/causeway-cni; ! podman network exists web")
	})
}
