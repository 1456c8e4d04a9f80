package workloads

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"github.com/spiffe/go-spiffe/v2/svid/x509svid"
	"github.com/spiffe/go-spiffe/v2/workloadapi"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	registration "k8s.io/kubelet/pkg/apis/pluginregistration/v1"

	"causeway/identity/spiffe/svid"
	"causeway/internal/dev/testenv"
)

// byName stands in for the controller, which looks up a pod's ServiceAccount.
type byName struct{ *node }

func (n byName) Sign(ctx context.Context, pod svid.Pod, csr []byte) ([]*x509.Certificate, error) {
	pod.ServiceAccount = pod.Name
	return n.node.Sign(ctx, pod, csr)
}

// kubelet calls a node's CSI plugin.
type kubelet struct {
	*node
	conn *grpc.ClientConn
}

func newKubelet(t *testing.T, ttl time.Duration) *kubelet {
	k := &kubelet{node: newNode(t, "east", ttl)}
	dir, err := os.MkdirTemp("", "csi") // Short, for the socket's address.
	k.check(err)
	t.Cleanup(func() {
		mounts, _ := filepath.Glob(dir + "/pods/*/volumes/*/*/mount")
		for _, mount := range mounts {
			k.check(removeMount(mount))
		}
		k.check(os.RemoveAll(dir))
	})
	k.cfg.Authority = byName{k.node}
	k.cfg.CSI = CSIConfig{Driver: "csi.spiffe.io", Node: "node1", KubeletDir: dir, RecordDir: dir + "/records"}
	k.restart()
	return k
}

func (k *kubelet) restart() {
	k.stop()
	k.start()
	k.eventually(func() error {
		conn, err := grpc.NewClient("unix://"+filepath.Join(k.cfg.CSI.registry(), pluginSocket),
			grpc.WithTransportCredentials(insecure.NewCredentials()))
		k.check(err)
		k.conn = conn
		k.Cleanup(func() { conn.Close() })
		_, err = registration.NewRegistrationClient(conn).GetInfo(k.Context(), &registration.InfoRequest{})
		return err
	})
}

// request has the kubelet's path of a volume, which differs from the agent's.
func (k *kubelet) request(name, uid string) (r *csi.NodePublishVolumeRequest, dir string) {
	path := "/pods/" + uid + "/volumes/kubernetes.io~csi/spiffe/mount"
	dir = k.cfg.CSI.KubeletDir + path
	k.check(os.MkdirAll(filepath.Dir(dir), 0o750))
	return &csi.NodePublishVolumeRequest{
		VolumeId: uid, TargetPath: "/elsewhere" + path, Readonly: true,
		VolumeContext: map[string]string{
			"csi.storage.k8s.io/pod.namespace": "shop", "csi.storage.k8s.io/pod.name": name,
			"csi.storage.k8s.io/pod.uid": uid, "csi.storage.k8s.io/ephemeral": "true",
		},
	}, dir
}

// setFSGroup passes a group only if the plugin asks for it, as the kubelet does.
func (k *kubelet) setFSGroup(r *csi.NodePublishVolumeRequest, group string) {
	has, err := csi.NewNodeClient(k.conn).NodeGetCapabilities(k.Context(), &csi.NodeGetCapabilitiesRequest{})
	k.check(err)
	for _, c := range has.Capabilities {
		if c.GetRpc().GetType() == csi.NodeServiceCapability_RPC_VOLUME_MOUNT_GROUP {
			r.VolumeCapability = &csi.VolumeCapability{AccessType: &csi.VolumeCapability_Mount{
				Mount: &csi.VolumeCapability_MountVolume{VolumeMountGroup: group},
			}}
		}
	}
}

func (k *kubelet) send(r *csi.NodePublishVolumeRequest) error {
	_, err := csi.NewNodeClient(k.conn).NodePublishVolume(k.Context(), r)
	return err
}

func (k *kubelet) publish(name, uid string) string {
	k.Helper()
	r, dir := k.request(name, uid)
	k.check(k.send(r))
	return dir
}

func (k *kubelet) unpublish(dir string) {
	k.Helper()
	r := &csi.NodeUnpublishVolumeRequest{TargetPath: dir}
	_, err := csi.NewNodeClient(k.conn).NodeUnpublishVolume(k.Context(), r)
	k.check(err)
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		k.Fatalf("the volume remains: %v", err)
	}
}

// loadVersion reads a certificate and the key of the same version.
func loadVersion(dir string) (*x509svid.SVID, error) {
	version, err := filepath.EvalSymlinks(filepath.Join(dir, dataLink))
	if err != nil {
		return nil, err
	}
	return x509svid.Load(filepath.Join(version, certFile), filepath.Join(version, keyFile))
}

// fetchAt fetches an SVID from a socket whose path may be too long for an address.
func (n *node) fetchAt(dir, name string) (*x509svid.SVID, error) {
	d, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	defer d.Close()
	return workloadapi.FetchX509SVID(n.Context(),
		workloadapi.WithAddr(fmt.Sprintf("unix:///proc/self/fd/%d/%s", d.Fd(), name)))
}

func (k *kubelet) wantIdentity(dir, account string) *x509svid.SVID {
	k.Helper()
	want := "spiffe://east.mesh/ns/shop/sa/" + account
	files, err := loadVersion(dir)
	k.check(err)
	if files.ID.String() != want {
		k.Fatalf("the files are %s's, want %s", files.ID, want)
	}
	for _, name := range append([]string{volumeSocket}, socketAliases...) {
		got, err := k.fetchAt(dir, name)
		k.check(err)
		if got.ID.String() != want {
			k.Fatalf("%s gives %s, want %s", name, got.ID, want)
		}
	}
	return files
}

func TestVolumesHaveTheirOwnPodsSVID(t *testing.T) {
	testenv.Root(t)
	k := newKubelet(t, time.Hour)
	cart := k.publish("cart", "uid-1")
	pay := k.publish("pay", "uid-2")
	first := k.wantIdentity(cart, "cart")
	k.wantIdentity(pay, "pay")
	_, err := tls.LoadX509KeyPair(filepath.Join(cart, certFile), filepath.Join(cart, keyFile))
	k.check(err)
	for _, name := range []string{keyFile, bundleFile, allBundlesFile, "bundles/east.mesh.pem", volumeSocket} {
		info, err := os.Stat(filepath.Join(cart, name))
		k.check(err)
		if info.Mode()&0o004 == 0 {
			t.Errorf("%s has mode %s, which excludes other users", name, info.Mode())
		}
	}
	k.unpublish(cart)
	k.unpublish(cart)
	if again := k.wantIdentity(k.publish("cart", "uid-3"), "cart"); again.Certificates[0].Equal(first.Certificates[0]) {
		t.Error("a new pod got the key of an earlier one with its name")
	}
}

func TestVolumesSurviveARestartDuringAnOutage(t *testing.T) {
	testenv.Root(t)
	k := newKubelet(t, time.Hour)
	dir := k.publish("cart", "uid-1")
	before := k.wantIdentity(dir, "cart")
	k.failure.Store(new(errors.New("secret details")))
	k.restart()
	k.publish("cart", "uid-1") // as a restarted kubelet does
	if after, err := k.fetchAt(dir, volumeSocket); err != nil || !after.Certificates[0].Equal(before.Certificates[0]) {
		t.Fatalf("the socket does not give the same SVID: %v", err)
	}

	r, other := k.request("pay", "uid-2")
	if err := k.send(r); err == nil || !strings.Contains(err.Error(), "clustermesh status") ||
		strings.Contains(err.Error(), "secret") {
		t.Errorf("a new pod during the outage: got %v, want advice without the cause", err)
	}
	if _, err := os.Stat(other); err == nil {
		t.Error("a volume without an SVID was mounted")
	}

	k.unpublish(dir)
	for _, dir := range []string{k.cfg.KeyDir, k.cfg.CSI.RecordDir} {
		if left, _ := os.ReadDir(dir); len(left) > 0 {
			t.Errorf("%s still has %v", dir, left)
		}
	}
}

func TestVolumeFilesRotateUntilThePodIsDenied(t *testing.T) {
	testenv.Root(t)
	k := newKubelet(t, 10*time.Second)
	dir := k.publish("cart", "uid-1")
	first := k.wantIdentity(dir, "cart")
	k.eventually(func() error {
		now, err := loadVersion(dir)
		if err == nil && now.Certificates[0].Equal(first.Certificates[0]) {
			err = errors.New("not rotated")
		}
		return err
	})
	k.failure.Store(new(svid.ErrDenied))
	testenv.Eventually(t, "the key is deleted", func() bool {
		keys, _ := filepath.Glob(filepath.Join(dir, "*", keyFile))
		return len(keys) == 0
	})
}

func TestVolumeKeyHasThePodsFSGroup(t *testing.T) {
	testenv.Root(t)
	t.Parallel()
	k := newKubelet(t, 10*time.Second)
	wanted := map[string]string{}
	for group, want := range map[string]string{"999": "0:999 640", "0": "0:0 640", "": "0:0 644"} {
		r, dir := k.request("db"+group, "uid"+group)
		k.setFSGroup(r, group)
		k.check(k.send(r))
		wanted[filepath.Join(dir, keyFile)], wanted[filepath.Join(dir, certFile)] = want, "0:0 644"
	}
	seen := map[string]string{}
	checkNewFiles := func(when string) {
		for file, want := range wanted {
			testenv.Eventually(t, "a new "+file, func() bool {
				old := seen[file]
				content, err := os.ReadFile(file)
				k.check(err)
				seen[file] = string(content)
				return seen[file] != old
			})
			var info unix.Stat_t
			k.check(unix.Stat(file, &info))
			if got := fmt.Sprintf("%d:%d %o", info.Uid, info.Gid, info.Mode&0o777); got != want {
				t.Errorf("%s, %s has %s, want %s", when, file, got, want)
			}
		}
	}
	checkNewFiles("at first")
	k.restart()
	checkNewFiles("after a restart and a renewal")
}

// Without SELinux, a tmpfs stores a label as any other attribute.
func TestVolumeRootGetsTheSELinuxLabelOfItsFiles(t *testing.T) {
	testenv.Root(t)
	k := newKubelet(t, time.Hour)
	dir := k.publish("cart", "uid-1")
	const label = "system_u:object_r:container_file_t:s0\x00"
	if err := unix.Setxattr(filepath.Join(dir, dataLink), selinuxAttribute, []byte(label), 0); err != nil {
		t.Skipf("the kernel rejects the label: %v", err)
	}
	k.restart()
	got := make([]byte, len(label))
	if _, err := unix.Getxattr(dir, selinuxAttribute, got); err != nil || string(got) != label {
		t.Errorf("the socket's directory has the label %q: %v", got, err)
	}
	k.wantIdentity(dir, "cart")
}

// constrainedCA omits a name of the pod uid-1.
type constrainedCA struct{ byName }

func (c constrainedCA) Trust(ctx context.Context) (svid.Trust, error) {
	trust, err := c.byName.Trust(ctx)
	trust.OmittedNames = map[string]string{"uid-1": "db.shop.svc.clusterset.local"}
	return trust, err
}

func TestOmittedNameOfAVolumeIsAProblem(t *testing.T) {
	testenv.Root(t)
	k := newKubelet(t, time.Hour)
	k.cfg.Authority = constrainedCA{byName{k.node}}
	k.restart()
	k.publish("db-0", "uid-1")
	k.wantProblem("name constraints forbid, such as db.shop.svc.clusterset.local for pod shop/db-0")
}

func TestUninstallRemovesVolumes(t *testing.T) {
	testenv.Root(t)
	k := newKubelet(t, time.Hour)
	dir := k.publish("cart", "uid-1")
	container, err := os.OpenRoot(dir) // It keeps the tmpfs alive.
	k.check(err)
	defer container.Close()
	k.stop()
	k.check(RemoveVolumes(k.cfg.CSI.RecordDir))
	if _, err := container.ReadFile(keyFile); err == nil {
		t.Error("the key remains")
	}
	if _, err := os.Stat(dir); err == nil {
		t.Error("the mount remains")
	}
}

func TestInvalidVolumesAreRejected(t *testing.T) {
	k := newKubelet(t, time.Hour)
	type request = csi.NodePublishVolumeRequest
	for want, change := range map[string]func(*request){
		"readOnly: true":   func(r *request) { r.Readonly = false },
		"podInfoOnMount":   func(r *request) { r.VolumeContext["csi.storage.k8s.io/pod.uid"] = "uid-2" },
		"ephemeral inline": func(r *request) { r.VolumeContext["csi.storage.k8s.io/ephemeral"] = "false" },
		"not a group ID":   func(r *request) { k.setFSGroup(r, "-1") },
		"not the path":     func(r *request) { r.TargetPath = "/pods/../volumes/kubernetes.io~csi/spiffe/mount" },
	} {
		r, _ := k.request("cart", "uid-1")
		change(r)
		if err := k.send(r); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

func TestPluginYieldsToAnotherDriver(t *testing.T) {
	k := newKubelet(t, time.Hour)
	rival, err := net.Listen("unix", filepath.Join(k.cfg.CSI.registry(), "csi.spiffe.io-reg.sock"))
	k.check(err)
	defer rival.Close()
	k.wantProblem("another driver of that name")
	if _, err := os.Stat(filepath.Join(k.cfg.CSI.registry(), pluginSocket)); err == nil {
		t.Error("the plugin is still registered")
	}
}

func TestRegistrationProblems(t *testing.T) {
	p := &plugin{}
	_, early := p.problem(time.Second)
	late, _ := p.problem(time.Hour)
	if early || !strings.Contains(late.Message(), "--kubelet-dir") {
		t.Errorf("without a kubelet: failed at first: %t, and %q later", early, late)
	}
	p.verdict.Store(&registration.RegistrationStatus{Error: "no CSINode"})
	if got, _ := p.problem(0); !strings.Contains(got.Message(), "no CSINode") {
		t.Errorf("after a rejection: got %q", got)
	}
	p.verdict.Store(&registration.RegistrationStatus{PluginRegistered: true})
	if got, failed := p.problem(time.Hour); failed {
		t.Errorf("after the registration: got %q", got)
	}
}
