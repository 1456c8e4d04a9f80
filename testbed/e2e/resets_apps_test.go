package e2e

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"causeway/internal/dev/testenv"
	"causeway/lb"
	"causeway/testbed"
)

// psql, redis-cli and a gRPC stream survive short partitions, get an error after the
// death of a node or cluster, and reconnect to the survivor. They prefer west.
func TestApplicationsFailOver(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	testenv.Measures(t)
	testenv.Tools(t, "bash", "ss", "setpriv", "psql", "pg_ctlcluster", "redis-cli", "redis-server")
	t.Parallel()
	m := &mesh{T: t, bed: mustUp(t, testbed.Options{})}
	startServers := m.applicationServers()
	startServers("east", "node2")
	startServers("west", "node2")
	client := m.dbClient("client")
	const ports = `{name: grpc, port: 80, targetPort: 8080, appProtocol: grpc}, {name: postgres, port: 5432, appProtocol: postgresql}, {name: redis, port: 6379, appProtocol: redis}`
	const preferWest = "service.cilium.io/affinity: remote"
	l4 := m.declarePorts("l4", ports, preferWest)[0]
	l7 := m.declarePorts("l7", ports, preferWest, throughProxy)[0]
	m.awaitProxy(client, l7)
	connect := func() [][]*held {
		const server = "west/node2"
		return [][]*held{m.holdApplications("L4", client, l4, server), m.holdApplications("L7", client, l7, server)}
	}

	all := connect()
	m.partitionFor(5*time.Second, "east", "west")
	m.wantOpen("after a partition of the clusters", lb.DefaultDeadTimeout, all...)
	if err := m.bed.Partition(t.Context(), testbed.Partition{A: "west/node2", B: "west/node1", Loss: 100}); err != nil {
		t.Fatal(err)
	}
	m.partitionFor(5*time.Second, "west/node2", "east")
	if err := m.bed.HealAll(t.Context()); err != nil {
		t.Fatal(err)
	}
	m.wantOpen("after a partition of the node", lb.DefaultDeadTimeout, all...)
	if !t.Failed() {
		t.Log("two partitions of 5 s broke no connection")
	}

	failOver := func(victim testbed.Victim) {
		t.Log("kill", victim)
		fault := time.Now()
		m.kill(victim)
		m.wantReset(fault, lb.DefaultDeadTimeout, all...)
		for _, service := range []netip.AddrPort{l4, l7} {
			if got := m.servedBy(client, service); got != "east/node2 east/node2 east/node2" {
				t.Errorf("after reconnecting to %s, the clients are served by %s", service.Addr(), got)
			}
		}
	}
	node := testbed.Victim{Kind: "node", Cluster: "west", Node: "node2"}
	failOver(node)
	m.start(node)
	all = connect()
	failOver(testbed.Victim{Kind: "cluster", Cluster: "west"})
}

// applicationServers returns a function that starts a pod with PostgreSQL, Redis and
// the test-bed's gRPC server. Each of them knows its node's name.
func (m *mesh) applicationServers() (start func(cluster, node string)) {
	// Debian keeps the server's programs out of PATH.
	dirs, _ := filepath.Glob("/usr/lib/postgresql/*/bin")
	data, err := os.MkdirTemp("", "postgres") // TempDir is not accessible to nobody.
	if err != nil || len(dirs) == 0 {
		m.Fatalf("PostgreSQL's programs are in %q, error %v", dirs, err)
	}
	m.Cleanup(func() { os.RemoveAll(data) })
	postgres := "setpriv --reuid=65534 --regid=65534 --clear-groups " + dirs[len(dirs)-1]
	initialize := fmt.Sprintf("cd %s && chown 65534 . && %s/initdb --no-sync -A trust -U test template && echo host all all all trust >>template/pg_hba.conf", data, postgres)
	if out, err := exec.Command("sh", "-c", initialize).CombinedOutput(); err != nil {
		m.Fatalf("%v: %s", err, out)
	}
	// Pods are killed, which would leave their shared memory behind in the machine's IPC namespace and /dev/shm.
	const script = `cd %[1]s && rm -rf %[3]s-%[4]s && cp -a template %[3]s-%[4]s
		redis-server --protected-mode no --save "" &
		unshare --ipc %[2]s/postgres -D %[3]s-%[4]s -h "*" -k "" -c cluster_name=%[3]s/%[4]s -c dynamic_shared_memory_type=mmap -c shared_buffers=16MB &
		until redis-cli set name %[3]s/%[4]s | grep OK && psql -h localhost -U test postgres -c ""; do sleep 0.2; done
		exec clustermesh testbed serve --name %[3]s/%[4]s`
	return func(cluster, node string) {
		m.pod(testbed.PodSpec{
			Cluster: cluster, Node: node, Name: "db-" + node, Labels: map[string]string{"app": "db"}, ReadyPort: backendPort,
			Command: []string{"sh", "-c", fmt.Sprintf(script, data, postgres, cluster, node)},
		})
	}
}

func psqlTo(service netip.AddrPort) string {
	return "psql -XAt -U test -d postgres -h " + service.Addr().String()
}

// servedBy connects each application once, and returns the names of their servers.
func (m *mesh) servedBy(client string, service netip.AddrPort) string {
	m.Helper()
	out, _ := run(m.T, m.bed, client, "timeout", "10", "sh", "-c", psqlTo(service)+" -c 'show cluster_name'; redis-cli -h "+service.Addr().String()+" get name")
	_, server, stop := m.grpcStream(client, service)
	stop()
	return strings.Join(append(strings.Fields(out), server), " ")
}

// grpcStream opens a stream, and returns the server's name or an error's text.
func (m *mesh) grpcStream(client string, service netip.AddrPort) (stream grpc.ClientStream, server string, stop func()) {
	channel, err := grpc.NewClient("passthrough:///db", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return m.dialAt(ctx, client, service) }))
	if err != nil {
		m.Fatal(err)
	}
	stop = func() { channel.Close() }
	defer time.AfterFunc(10*time.Second, stop).Stop()
	if stream, err = channel.NewStream(context.Background(), &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, testbed.GRPCBidi); err != nil {
		return nil, err.Error(), stop
	}
	header, _ := stream.Header()
	return stream, strings.Join(header.Get("x-served-by"), ","), stop
}

// holdApplications connects the applications, once the Service leads to server.
func (m *mesh) holdApplications(path, client string, service netip.AddrPort, server string) []*held {
	m.Helper()
	m.eventually("connections to "+server, func() string {
		if got := m.servedBy(client, service); strings.Count(got, server) != 3 {
			return got
		}
		return ""
	})
	stream, name, stop := m.grpcStream(client, service)
	if name != server {
		stop()
		m.Fatalf("the gRPC stream is served by %s", name)
	}
	return []*held{
		m.hold(path+" gRPC stream", func() error { return stream.RecvMsg(new(wrapperspb.StringValue)) }, stop),
		m.holdCommand(path+" psql in a long query", client, "exec "+psqlTo(service)+" -c 'select 1' -c 'select pg_sleep(3600)'"),
		m.holdCommand(path+" psql in use", client, "exec "+psqlTo(service)+` -v ON_ERROR_STOP=1 <<<'select 1 \watch 0.2'`),
		m.holdCommand(path+" redis-cli SUBSCRIBE", client, "exec redis-cli -h "+service.Addr().String()+" subscribe news"),
	}
}

// holdCommand runs a client, and returns when it has printed something.
func (m *mesh) holdCommand(name, client, script string) *held {
	m.Helper()
	at, err := testbed.ParseTarget(client)
	if err != nil {
		m.Fatal(err)
	}
	ctx, stop := context.WithCancel(m.Context())
	output, out := io.Pipe()
	h := m.hold(name, func() error {
		defer out.Close()
		var complaint strings.Builder
		code, err := m.bed.Exec(ctx, at, []string{"bash", "-c", script}, testbed.Stdio{Out: out, Err: &complaint})
		if code > 0 {
			err = fmt.Errorf("exit status %d: %s", code, strings.Join(strings.Fields(complaint.String()), " "))
		}
		return err
	}, stop)
	if _, err := bufio.NewReader(output).ReadByte(); err != nil {
		<-h.ended
		m.Fatalf("%s: %v", name, h.err)
	}
	go io.Copy(io.Discard, output)
	return h
}
