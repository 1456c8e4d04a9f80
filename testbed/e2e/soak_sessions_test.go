package e2e

import (
	"bufio"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/net/websocket"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"causeway/internal/wait"
	"causeway/testbed"
)

// soakSession is a connection to a stable backend that must last for the whole run.
type soakSession struct {
	protocol, path string
	open           sessionOpener
}

// sessionOpener connects until ctx ends. exchange makes a round trip, and fails
// unless that was on the original connection.
type sessionOpener func(ctx context.Context) (exchange func() error, err error)

func (s *soakBed) sessions() (all []soakSession) {
	redis := func(at testbed.Target, path, host string) soakSession {
		return soakSession{"Redis", path, s.openProgram(at, "redis-cli -h "+host, "client id")}
	}
	postgres := func(at testbed.Target, path, host string) soakSession {
		command := "env LC_ALL=C psql -XAt -U test -d postgres -h " + host
		return soakSession{"PostgreSQL", path, s.openProgram(at, command, "select pg_backend_pid();")}
	}
	for _, p := range s.clients {
		at := testbed.Target{Cluster: p.cluster, Pod: p.name}
		for _, service := range []string{"db", "db-l7"} {
			path := p.String() + " to " + service
			ip := s.clusterIPs[p.cluster+"/"+service].String()
			all = append(all, redis(at, path, ip), postgres(at, path, ip),
				soakSession{"WebSocket", path, s.toService(p, service, webSocketPort).openWebSocket},
				soakSession{"gRPC", path, s.toService(p, service, 80).openStream})
		}
		all = append(all, redis(at, p.String()+" to the VM", s.clusterIPs[p.cluster+"/vm"].String()),
			soakSession{"gRPC", p.String() + " to an FQDN", s.toAddress(p, s.external.ip, backendPort).openStream})
	}
	for _, node := range soakGateways {
		all = append(all, soakSession{"WebSocket", "gateway on " + node, s.toGateway(node, "http/1.1").openWebSocket},
			soakSession{"gRPC", "gateway on " + node, s.toGateway(node, "h2").openStream})
	}
	vm := testbed.Target{Machine: soakVM}
	db := "db.default.svc.cluster.local"
	return append(all, redis(vm, "the VM to db", db), postgres(vm, "the VM to db", db))
}

// startSessions returns when each session is open at each pace. They make a last
// exchange when ctx ends.
func (s *soakBed) startSessions(ctx context.Context, running *sync.WaitGroup) {
	paces := map[string]time.Duration{
		"busy": 3 * time.Second, "sporadic": max(*soakDuration/8, time.Minute), "idle": math.MaxInt64,
	}
	sessions := s.sessions()
	for pace, pause := range paces {
		var opening sync.WaitGroup
		for _, session := range sessions {
			opening.Add(1)
			opened := sync.OnceFunc(opening.Done)
			running.Go(func() {
				// A broken session is replaced, so that later faults show too.
				for again := true; again; again = wait.Sleep(ctx, 30*time.Second) {
					s.keepSession(ctx, session, pace, pause, opened)
				}
			})
		}
		opening.Wait()
	}
	s.journal.event(fmt.Sprint("opened ", len(paces)*len(sessions), " sessions"))
}

// keepSession returns when ctx has ended, or the session has broken.
func (s *soakBed) keepSession(ctx context.Context, session soakSession, pace string, pause time.Duration, opened func()) {
	connection, hangUp := context.WithCancel(s.Context())
	defer hangUp()
	var exchange func() error
	check := func() bool {
		defer time.AfterFunc(soakTimeout, hangUp).Stop()
		return s.journal.check("session: "+session.protocol+", "+pace, session.path, func() (err error) {
			if exchange == nil {
				if exchange, err = session.open(connection); err != nil {
					return err
				}
			}
			return exchange()
		})
	}
	works := check()
	for opened(); works && ctx.Err() == nil; works = check() {
		wait.Sleep(ctx, pause)
	}
}

// openProgram runs an interactive client. The query returns the server's number for
// the connection, which reveals a silent reconnect.
func (s *soakBed) openProgram(at testbed.Target, command, query string) sessionOpener {
	return func(ctx context.Context) (func() error, error) {
		stdin, queries, err := os.Pipe()
		if err != nil {
			return nil, err
		}
		output, stdout := io.Pipe()
		context.AfterFunc(ctx, func() { queries.Close(); output.Close() })
		var running sync.WaitGroup
		running.Go(func() {
			defer stdin.Close()
			code, err := s.bed.Exec(ctx, at, strings.Fields(command), testbed.Stdio{In: stdin, Out: stdout, Err: stdout})
			stdout.CloseWithError(cmp.Or(err, fmt.Errorf("exit code %d", code)))
		})
		s.Cleanup(running.Wait)
		lines := bufio.NewReader(output)
		first := 0
		return func() error {
			fmt.Fprintln(queries, query) // If the program has exited, its output says why.
			line, err := lines.ReadString('\n')
			id, _ := strconv.Atoi(strings.TrimSpace(line))
			first = cmp.Or(first, id)
			if err == nil && (id == 0 || id != first) {
				err = fmt.Errorf("%q on connection %d printed %q", query, first, line)
			}
			return err
		}, nil
	}
}

var errWrongEcho = errors.New("the echo differs from the message")

func (dial soakDialer) openWebSocket(ctx context.Context) (func() error, error) {
	conn, err := dial(ctx)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { conn.Close() })
	config, _ := websocket.NewConfig("ws://"+soakSite+"/websocket", "http://"+soakSite) // The URLs are valid.
	socket, err := websocket.NewClient(config, conn)
	return func() error {
		sent := rand.Text()
		got := ""
		err := errors.Join(websocket.Message.Send(socket, sent), websocket.Message.Receive(socket, &got))
		if err == nil && got != sent {
			return errWrongEcho
		}
		return err
	}, err
}

func (dial soakDialer) openStream(ctx context.Context) (func() error, error) {
	channel, err := grpc.NewClient("passthrough:///"+soakSite, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return dial(ctx) }))
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { channel.Close() })
	stream, err := channel.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, testbed.GRPCBidi)
	return func() error {
		sent := wrapperspb.String(rand.Text())
		got := new(wrapperspb.StringValue)
		err := errors.Join(stream.SendMsg(sent), stream.RecvMsg(got))
		if err == nil && got.Value != sent.Value {
			return errWrongEcho
		}
		return err
	}, err
}
