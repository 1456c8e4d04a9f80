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
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	registration "k8s.io/kubelet/pkg/apis/pluginregistration/v1"

	"causeway/internal/dev/testenv"
	"causeway/internal/trust/svid"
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
	if k.check(err); files.ID.String() != want {
		k.Fatalf("the files are %s's, want %s", files.ID, want)
	}
	for _, name := range append([]string{volumeSocket}, socketAliases...) {
		got, err := k.fetchAt(dir, name)
		if k.check(err); got.ID.String() != want {
			k.Fatalf("%s gives %s, want %s", name, got.ID, want)
		}
	}
	return files
}

func TestVolumesHaveTheirOwnPodsSVID(t *testing.T) {
	testenv.Root(t)
	k := newKubelet(t, time.Hour)
	cart, pay := k.publish("cart", "uid-1"), k.publish("pay", "uid-2")
	first := k.wantIdentity(cart, "cart")
	k.wantIdentity(pay, "pay")
	_, err := tls.LoadX509KeyPair(filepath.Join(cart, certFile), filepath.Join(cart, keyFile))
	k.check(err)
	for _, name := range []string{keyFile, bundleFile, allBundlesFile, "bundles/east.mesh.pem", volumeSocket} {
		info, err := os.Stat(filepath.Join(cart, name))
		if k.check(err); info.Mode()&0o004 == 0 {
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
	early, late := p.problem(time.Second), p.problem(time.Hour)
	if early != "" || !strings.Contains(late, "--kubelet-dir") {
		t.Errorf("without a kubelet: got %q at first, and %q later", early, late)
	}
	p.verdict.Store(&registration.RegistrationStatus{Error: "no CSINode"})
	if got := p.problem(0); !strings.Contains(got, "no CSINode") {
		t.Errorf("after a rejection: got %q", got)
	}
	p.verdict.Store(&registration.RegistrationStatus{PluginRegistered: true})
	if got := p.problem(time.Hour); got != "" {
		t.Errorf("after the registration: got %q", got)
	}
}
