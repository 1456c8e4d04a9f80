package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/k8s/install"
	"causeway/testbed"
)

// The SPIFFE CSI driver's convention.
const (
	svidVolumes = `[{name: spiffe, csi: {driver: csi.spiffe.io, readOnly: true}}]`
	svidMounts  = `[{name: spiffe, mountPath: /spiffe-workload-api, readOnly: true}]`
	svidSocket  = "unix:///spiffe-workload-api/spire-agent.sock"
)

// svidPod returns a pod on node1 with the volume, and a ServiceAccount of its name.
// spec holds further fields, each followed by a comma.
func svidPod(name, spec string, command ...string) string {
	quoted := make([]string, len(command))
	for i, word := range command {
		quoted[i] = fmt.Sprintf("%q", word)
	}
	return fmt.Sprintf(`---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: %[1]s}}
---
{apiVersion: v1, kind: Pod, metadata: {name: %[1]s, labels: {app: %[1]s}},
  spec: {%[2]s nodeName: node1, serviceAccountName: %[1]s, terminationGracePeriodSeconds: 1, volumes: %[3]s,
    containers: [{name: app, image: debian, command: [%[4]s], volumeMounts: %[5]s,
      env: [{name: SPIFFE_ENDPOINT_SOCKET, value: %[6]q}]}]}}
`, name, spec, svidVolumes, strings.Join(quoted, ", "), svidMounts, svidSocket)
}

const asNobody = "securityContext: {runAsUser: 65534, runAsGroup: 65534},"

func (k *kube) shellIn(cluster, pod, script string) (string, error) {
	return k.try("", "--context", cluster, "exec", pod, "--", "sh", "-ec", script)
}

// mountedVolume returns the path of a pod's volume on its node, which is node1.
func (k *kube) mountedVolume(cluster, pod string) string {
	k.Helper()
	uid := k.kubectl("--context", cluster, "get", "pod", pod, "-o", "jsonpath={.metadata.uid}")
	dir := k.bed.Internals().Path(cluster, "node1", "kubelet", "pods", uid, "volumes/kubernetes.io~csi/spiffe/mount")
	if _, err := os.Stat(filepath.Join(dir, "svid_key.pem")); err != nil {
		k.Fatal(err)
	}
	return dir
}

func (k *kube) wantVolumeGone(dir string) {
	k.Helper()
	k.eventually("the volume is removed", func() string {
		if _, err := os.Stat(dir); !os.IsNotExist(err) {
			return fmt.Sprintf("%s exists (%v)", dir, err)
		}
		return ""
	})
}

func TestKubernetesSVIDVolume(t *testing.T) {
	testenv.Merge(t, testenv.Kubernetes)
	t.Parallel()
	testenv.Tools(t, "openssl", "curl")
	k := kubernetesBed(t)
	installSPIFFEApp(t, k.bed)
	k.apply("east", svidPod("svid-files", "hostNetwork: true, "+asNobody, "sleep", "infinity")+
		svidPod("svid-socket", "securityContext: {fsGroup: 999},", filepath.Join(k.bed.BinDir(), "spiffeapp"))+
		strings.Replace(svidPod("svid-writable", "", "sleep", "infinity"), "io, readOnly: true", "io", 1))
	k.kubectl("--context", "east", "wait", "--for=condition=Ready", "pod/svid-files", "pod/svid-socket", inTime)
	id := "spiffe://" + k.bed.TrustDomain("east") + "/ns/default/sa/"

	out, err := k.shellIn("east", "svid-files", `cd /spiffe-workload-api
openssl verify -CAfile svid_bundle.pem -untrusted svid.pem svid.pem
test "$(openssl x509 -in svid.pem -noout -pubkey)" = "$(openssl pkey -in svid_key.pem -pubout)"
test "$(stat -f -c %T .)" = tmpfs
openssl x509 -in svid.pem -noout -ext subjectAltName`)
	if err != nil || !strings.Contains(out, id+"svid-files") {
		t.Errorf("the files of a non-root host-network pod: %v\n%s", err, out)
	}
	out, err = k.shellIn("east", "svid-socket", "stat -L -c '%u:%g %a' /spiffe-workload-api/svid_key.pem")
	if strings.TrimSpace(out) != "0:999 640" {
		t.Errorf("the key of a pod with fsGroup 999 has %q (%v)", out, err)
	}
	k.eventually("mTLS with an SVID from the socket", func() string {
		out, err := k.shellIn("east", "svid-socket", "curl -sS --noproxy '*' '127.0.0.1:8080/call?to=127.0.0.1:8443'")
		if !strings.HasPrefix(out, "server="+id+"svid-socket client="+id+"svid-socket ") {
			return fmt.Sprint(out, err)
		}
		return ""
	})
	k.eventually("an Event says why the third pod does not start", func() string {
		events := k.kubectl("--context", "east", "get", "events", "--field-selector=involvedObject.name=svid-writable")
		if !strings.Contains(events, "must have csi.readOnly: true") {
			return "Events: " + events
		}
		return ""
	})
	dir := k.mountedVolume("east", "svid-files")
	k.kubectl("--context", "east", "delete", "pod/svid-files", inTime)
	k.wantVolumeGone(dir)
}

// nginxWithSVID reloads nginx after each rotation, as the manual shows.
const nginxWithSVID = `cd /dev/shm
cat > nginx.conf <<'END'
pid /dev/shm/nginx.pid; error_log stderr; events {}
http {
  access_log off; client_body_temp_path /dev/shm/a; proxy_temp_path /dev/shm/b; fastcgi_temp_path /dev/shm/c;
  uwsgi_temp_path /dev/shm/d; scgi_temp_path /dev/shm/e;
  server {
    listen 8443 ssl;
    ssl_certificate /spiffe-workload-api/svid.pem;
    ssl_certificate_key /spiffe-workload-api/svid_key.pem;
    ssl_client_certificate /spiffe-workload-api/all_bundles.pem;
    ssl_verify_client on;
    return 200 "verify=$ssl_client_verify serial=$ssl_client_serial";
  }
}
END
seen=$(readlink /spiffe-workload-api/..data)
nginx -e stderr -c /dev/shm/nginx.conf
while sleep 1; do
  now=$(readlink /spiffe-workload-api/..data)
  if [ "$now" != "$seen" ] && nginx -e stderr -c /dev/shm/nginx.conf -s reload; then seen=$now; fi
done`

const nginxService = `---
{apiVersion: v1, kind: Service, metadata: {name: nginx, annotations: {service.cilium.io/global: "true"}},
  spec: {selector: {app: nginx}, ports: [{port: 8443}]}}
`

// helperRequest has spiffe-helper write files, and makes a request with them.
const helperRequest = `mkdir -p /dev/shm/certs; cd /dev/shm/certs
cat > helper.conf <<END
agent_address = "/spiffe-workload-api/spire-agent.sock"
daemon_mode = false
cert_dir = "/dev/shm/certs"
svid_file_name = "svid.pem"
svid_key_file_name = "key.pem"
svid_bundle_file_name = "bundle.pem"
include_federated_domains = true
END
%s -config helper.conf >&2
printf 'GET / HTTP/1.0\r\n\r\n' |
  openssl s_client -quiet -verify_return_error -connect %s -cert svid.pem -key key.pem -CAfile bundle.pem`

func TestKubernetesSVIDVolumeOnAWS(t *testing.T) {
	testenv.Release(t, testenv.Install)
	testenv.Tools(t, "nginx", "curl", "openssl")
	parallel(t)
	const ttl = 40 * time.Second
	k := ownKubernetes(t, testbed.Options{
		Clusters: []string{"east", "west"}, Nodes: 1, Bare: true,
		Network: testbed.NetworkAWS, NodeGrace: time.Hour,
	})
	k.inBoth(func(cluster string) (string, error) {
		return k.clustermesh("install", "--context", cluster, "--mode", "chained", "--etcd-members", "1",
			"--workload-identity", "--svid-ttl", ttl.String())
	})
	k.must("connect", "--context", "east", "--to", "west")
	installSPIFFEApp(t, k.bed)
	for cluster, pod := range map[string]string{
		"east": svidPod("nginx", asNobody, "sh", "-ec", nginxWithSVID),
		"west": svidPod("client", "", filepath.Join(k.bed.BinDir(), "spiffeapp")),
	} {
		if _, err := k.try(pod+nginxService, "--context", cluster, "apply", "-f", "-"); err != nil {
			t.Fatal(err)
		}
	}
	server := k.kubectl("--context", "west", "get", "service/nginx", "-o", "jsonpath={.spec.clusterIP}") + ":8443"
	// Each client's script, and what it must print.
	clients := map[string]string{
		"curl -sS --noproxy '*' '127.0.0.1:8080/call?to=" + server + "'": "" +
			"server=spiffe://east.causeway/ns/default/sa/nginx verify=SUCCESS",
	}
	if helper, err := exec.LookPath("spiffe-helper"); err == nil {
		clients[fmt.Sprintf(helperRequest, helper, server)] = "verify=SUCCESS"
	} else {
		t.Log("spiffe-helper is not in PATH: the only client is go-spiffe, the library that it uses")
	}
	serials := map[string]bool{}
	request := func() string {
		for script, want := range clients {
			out, err := k.shellIn("west", "client", script)
			if !strings.Contains(out, want) {
				return fmt.Sprintf("got %q (%v), want %s", out, err, want)
			}
			_, serial, _ := strings.Cut(out, "serial=")
			serials[serial] = true
		}
		return ""
	}
	k.eventually("the first request", request)

	// Spanning two lifetimes takes nginx at least three certificates.
	requests := 0
	for start := time.Now(); time.Since(start) <= 2*ttl || len(serials) < 3; requests++ {
		if problem := request(); problem != "" {
			t.Fatalf("request %d, after %s: %s", requests+1, time.Since(start), problem)
		}
	}
	t.Logf("%d rounds of requests with %d client certificates, and none failed", requests, len(serials))

	// The client's certificate can only be renewed through the new agent's socket.
	k.system("west", "delete", "pod", "-l", "app.kubernetes.io/component=agent", inTime)
	before := len(serials)
	k.eventually("rotation after the agent's restart", func() string {
		if problem := request(); problem != "" || len(serials) < before+2 {
			return fmt.Sprintf("%d new certificates. %s", len(serials)-before, problem)
		}
		return ""
	})

	if _, err := k.clustermesh("uninstall", "--context", "east", "--yes"); err == nil ||
		!strings.Contains(err.Error(), "default/nginx") {
		t.Fatalf("uninstalling with a mounted volume: got %v, want a rejection that names the pod", err)
	}
	dir := k.mountedVolume("east", "nginx")
	selectNodes := func(value string) {
		k.system("east", "patch", "daemonset", install.AgentName, "--patch",
			`{"spec": {"template": {"spec": {"nodeSelector": {"causeway.test/agent": `+value+`}}}}}`)
	}
	selectNodes(`"none"`)
	k.eventually("the agent stops", func() string {
		return k.system("east", "get", "pods", "-l", "app.kubernetes.io/component=agent", "-o", "name")
	})
	k.kubectl("--context", "east", "delete", "pod/nginx", "--force", inTime)
	selectNodes("null")
	k.wantVolumeGone(dir)
}

// Without another CNI plugin the datapath stays for the running pods. Their keys do not.
func TestKubernetesHelmUninstallDeletesSVIDs(t *testing.T) {
	testenv.Release(t, testenv.Install)
	testenv.Helm(t, 4)
	parallel(t)
	k := ownKubernetes(t, testbed.Options{Clusters: []string{"east"}, Nodes: 1, Bare: true})
	helm := k.helm(4, "east")
	api := k.kubectl("get", "endpointslice", "kubernetes", "-o", "jsonpath={.endpoints[0].addresses[0]}")
	helm.install(fmt.Sprintf(
		"{clusterName: east, apiServer: {host: %q}, etcd: {members: 1}, workloadIdentity: {enabled: true}}", api))
	if _, err := k.try(svidPod("app", "", "sleep", "infinity"), "apply", "-f", "-"); err != nil {
		t.Fatal(err)
	}
	k.kubectl("wait", "--for=condition=Ready", "pod/app", inTime)
	const read = "cat /spiffe-workload-api/svid_key.pem"
	if _, err := k.shellIn("east", "app", read); err != nil {
		t.Fatal(err)
	}
	helm.uninstall()
	if out, err := k.shellIn("east", "app", read+" || echo gone"); err != nil || !strings.HasSuffix(strings.TrimSpace(out), "gone") {
		t.Errorf("the pod can still read its key (%v)", err)
	}
}
