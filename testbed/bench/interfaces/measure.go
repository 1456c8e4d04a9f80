package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"causeway/identity"
	"causeway/observe/api"
	"causeway/testbed"
	"causeway/testbed/bench/internal/clibed"
)

// interfaces lists command lines, and the UI's pages. LARGEST is the Service with the most
// backends, and FILE a new file. What follows "<" is the format of one more object.
var interfaces = []string{
	"status", "status -o json", "members", "peers", "top", "events", "metrics", "certs", "encryption status",
	"node list", "endpoint list", "identity list", "address list", "troubleshoot",
	"service list", "service list -o json", "service list -o yaml", "service list own-7", "service list LARGEST",
	"troubleshoot service/default/own-7", "troubleshoot service/LARGEST", "bpf lb", "bpf address", "l7 list", "l7 stats",
	"policy status", "policy explain default/client service/default/own-7:80", "policy drops", "policy suggest -n default",
	"gateway list", "gateway explain http://host-7.example.com:8000/",
	"flows", "observe --all", "observe --last 20",
	"service apply -f - <" + serviceFormat, "policy apply -f - <" + policyFormat, "gateway apply -f - <" + routeFormat,
	"bundle --output FILE", "kvstore backup FILE",
	"/", "/map", "/flows", "/services", "/service?name=default/own-7", "/service?name=LARGEST", "/gateways", "/policies",
}

// The restores come last, because one of them wipes etcd.
const (
	restoreSame  = "kvstore restore, into the same etcd"
	restoreEmpty = "kvstore restore, into an empty etcd"
)

// repeats is the number of runs whose median counts.
const repeats = 3

// measurement times the interfaces at one size.
type measurement struct {
	*clibed.Bed
	size
	node, largest string
	// dir has the files that commands write.
	dir   string
	agent *api.Client
	// made counts the files and objects that runs have created.
	made int
}

func measureInterfaces(ctx context.Context, program, only string) error {
	selected, err := regexp.Compile(only)
	if err != nil {
		return fmt.Errorf("-only: %w", err)
	}
	names := slices.DeleteFunc(append(slices.Clone(interfaces), restoreSame, restoreEmpty), func(name string) bool {
		return !selected.MatchString(title(name))
	})

	var times [len(sizes)]map[string]time.Duration
	for i, s := range sizes {
		log.Printf("starting a test-bed with %+v", s)
		m := &measurement{Bed: clibed.New(program, "interfaces"), size: s}
		_, err := testbed.Scale(ctx, testbed.ScaleOptions{
			Dir: m.Dir(), Binary: program, Peers: 1, Services: s.imported, Endpoints: 5*s.imported + s.backends, Largest: s.backends,
			Alone: 1, Row: 1, Rate: 1,
			Inspect: func(ctx context.Context, node identity.NodeName) (err error) {
				m.node = node.String()
				times[i], err = m.run(ctx, names)
				return err
			},
		})
		if err != nil {
			return err
		}
	}

	fmt.Println("| Interface | Usual size, ms | Ten times that, ms | Growth |\n|---|---|---|---|")
	for _, name := range names {
		usual := times[0][name].Seconds()
		large := times[1][name].Seconds()
		fmt.Printf("| `%s` | %.0f | %.0f | %.1f |\n", title(name), 1000*usual, 1000*large, large/usual)
	}
	return nil
}

func title(name string) string {
	line, _, _ := strings.Cut(name, " <")
	return line
}

func (m *measurement) run(ctx context.Context, names []string) (_ map[string]time.Duration, err error) {
	m.agent = api.NewClient(m.Socket(m.node))
	defer m.agent.Close()
	if m.dir, err = os.MkdirTemp("", "causeway-bench"); err != nil {
		return nil, err
	}
	defer os.RemoveAll(m.dir)
	if err := m.fill(ctx); err != nil {
		return nil, err
	}

	times := map[string]time.Duration{}
	for _, name := range names {
		switch {
		case name == restoreSame || name == restoreEmpty:
			times[name], err = m.timeRestore(ctx, name == restoreEmpty)
		case strings.HasPrefix(name, "/"):
			times[name], err = median(func() (time.Duration, error) { return m.timePage(ctx, name) })
		default:
			times[name], err = median(func() (time.Duration, error) { return m.timeCommand(ctx, name) })
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", title(name), err)
		}
		log.Printf("%s: %v", title(name), times[name].Round(time.Millisecond))
	}
	return times, nil
}

// median does not repeat what takes very long, because noise then matters little.
func median(run func() (time.Duration, error)) (time.Duration, error) {
	var all []time.Duration
	for range repeats {
		took, err := run()
		if err != nil || took > 8*time.Second {
			return took, err
		}
		all = append(all, took)
	}
	slices.Sort(all)
	return all[len(all)/2], nil
}

func (m *measurement) newFile() string {
	m.made++
	return filepath.Join(m.dir, fmt.Sprint(m.made))
}

func (m *measurement) timeCommand(ctx context.Context, name string) (time.Duration, error) {
	line, format, applies := strings.Cut(name, " <")
	line = strings.NewReplacer("LARGEST", m.largest, "FILE", m.newFile()).Replace(line)
	cmd := m.CLI(ctx, m.node, strings.Fields(line)...)
	if applies {
		const unused = 100_000
		cmd.Stdin = strings.NewReader(manifestOf(format, unused+m.made, unused+m.made+1))
	}

	began := time.Now()
	out, err := clibed.Output(cmd)
	// The synthetic nodes do not run, which the diagnostic commands rightly report.
	if out != "" && cmd.ProcessState.ExitCode() == 1 {
		err = nil
	}
	return time.Since(began), err
}

// timePage starts a UI for each request, so that it has nothing cached.
func (m *measurement) timePage(ctx context.Context, page string) (time.Duration, error) {
	free, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return 0, err
	}
	address := free.Addr().String()
	free.Close()

	ui := m.CLI(ctx, m.node, "ui", "--listen", address)
	if err := ui.Start(); err != nil {
		return 0, err
	}
	defer func() { _ = errors.Join(ui.Process.Kill(), ui.Wait()) }()
	if err := clibed.Eventually(ctx, time.Minute, func() error { return dial(address) }); err != nil {
		return 0, err
	}

	began := time.Now()
	response, err := http.Get("http://" + address + strings.Replace(page, "LARGEST", m.largest, 1))
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %.500s", response.Status, body)
	}
	return time.Since(began), err
}

func dial(address string) error {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		return err
	}
	return conn.Close()
}

func (m *measurement) timeRestore(ctx context.Context, wipe bool) (time.Duration, error) {
	file := m.newFile()
	if _, err := clibed.Output(m.CLI(ctx, m.node, "kvstore", "backup", file)); err != nil {
		return 0, err
	}
	if wipe {
		if err := m.wipeEtcd(ctx); err != nil {
			return 0, err
		}
	}
	return m.timeCommand(ctx, "kvstore restore "+file)
}

func (m *measurement) wipeEtcd(ctx context.Context) error {
	cluster, _, _ := strings.Cut(m.node, "/")
	if _, err := clibed.Output(m.Testbed(ctx, "kill", "kvstore", cluster)); err != nil {
		return err
	}
	if err := os.RemoveAll(filepath.Join(m.Dir(), cluster, "kvstore", "data")); err != nil {
		return err
	}
	if _, err := clibed.Output(m.Testbed(ctx, "start", "kvstore", cluster)); err != nil {
		return err
	}

	// The agent has to reconnect.
	return clibed.Eventually(ctx, time.Minute, func() error {
		_, err := clibed.Output(m.CLI(ctx, m.node, "kvstore", "backup", m.newFile()))
		return err
	})
}
