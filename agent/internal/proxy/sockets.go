package proxy

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"golang.org/x/sys/unix"

	"causeway/internal/phrase"
	"causeway/lb/l7/state"
)

// adminTimeout limits a request to a proxy's admin socket, and reportTimeout the
// one for all of its ports.
const adminTimeout, reportTimeout = time.Second, 3 * time.Second

// Limits on a proxy's responses. The gateway proxy faces the internet, so it is
// not trusted.
const (
	maxStatusBytes, maxReportBytes = 1 << 20, 32 << 20
	maxPorts                       = 1 << 16
	maxProblems, maxTextBytes      = 20, 1000
)

// sanitize makes a proxy's text fit on one line of a terminal.
func sanitize(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, text[:min(len(text), maxTextBytes)])
}

// maxListeners limits the listeners that a proxy may pass. It has one per IP
// family.
const maxListeners = 16

// sockets are the admin sockets of this node's proxies: DIR/N.sock, where N
// increases with each start. The next agent finds the proxies through them.
type sockets struct{ dir string }

func (s sockets) path(n int) string { return filepath.Join(s.dir, strconv.Itoa(n)+".sock") }

// CheckDir rejects a directory whose path is too long to hold Unix sockets.
func CheckDir(dir string) error {
	if longest := (sockets{dir}).path(9999) + listenersSuffix; len(longest) > 107 {
		return fmt.Errorf("stateDir: the proxy's socket path %s would exceed the 107-byte limit for Unix sockets: "+
			"choose a shorter directory", longest)
	}
	return nil
}

// listenersSuffix is appended to the admin socket's path to name the socket
// over which a proxy passes its listeners; see state/report.go.
const listenersSuffix = ".fds"

// list returns the numbers of the existing sockets, in ascending order.
func (s sockets) list() []int {
	entries, err := os.ReadDir(s.dir)
	if err != nil {
		return nil
	}
	var all []int
	for _, e := range entries {
		if name, ok := strings.CutSuffix(e.Name(), ".sock"); ok {
			if n, err := strconv.Atoi(name); err == nil && n > 0 {
				all = append(all, n)
			}
		}
	}
	slices.Sort(all)
	return all
}

// remove deletes the sockets of a proxy that has exited.
func (s sockets) remove(n int) {
	os.Remove(s.path(n))
	os.Remove(s.path(n) + listenersSuffix)
}

// adminClient is a client of one proxy's admin socket. Requests are rare, so
// each uses a new connection, and none is left open.
type adminClient struct{ socket string }

func (a adminClient) client() *http.Client {
	dialer := net.Dialer{Timeout: adminTimeout}
	return &http.Client{Transport: &http.Transport{
		DisableKeepAlives: true, DisableCompression: true, MaxResponseHeaderBytes: 16 << 10,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return dialer.DialContext(ctx, "unix", a.socket)
		},
	}}
}

// open sends a request and returns the body of a 2xx response, which the caller
// must close.
func (a adminClient) open(ctx context.Context, method, path string) (io.ReadCloser, error) {
	return a.send(ctx, method, path, http.NoBody)
}

// send is open for a request with a body.
func (a adminClient) send(ctx context.Context, method, path string, body io.Reader) (io.ReadCloser, error) {
	req, err := http.NewRequestWithContext(ctx, method, "http://proxy"+path, body)
	if err != nil {
		return nil, err
	}
	resp, err := a.client().Do(req)
	if err != nil {
		return nil, fmt.Errorf("query the proxy at %s: %w", a.socket, err)
	}
	if resp.StatusCode/100 != 2 {
		defer resp.Body.Close()
		text, _ := io.ReadAll(io.LimitReader(resp.Body, 4096))
		return nil, fmt.Errorf("the proxy at %s responded with %s: %s",
			a.socket, sanitize(resp.Status), sanitize(string(bytes.TrimSpace(text))))
	}
	return resp.Body, nil
}

func (a adminClient) call(ctx context.Context, timeout time.Duration, method, path string, into any) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	body, err := a.open(ctx, method, path)
	if err != nil {
		return err
	}
	defer body.Close()
	if err := json.NewDecoder(io.LimitReader(body, maxStatusBytes)).Decode(into); err != nil {
		return fmt.Errorf("read the response from the proxy at %s to %s: %w", a.socket, path, err)
	}
	return nil
}

func (a adminClient) status(ctx context.Context, timeout time.Duration) (s state.ProxyStatus, err error) {
	err = a.call(ctx, timeout, http.MethodGet, "/v1/proxy", &s)
	s.Problems = sanitizeList(s.Problems, "problems")
	s.Failovers = sanitizeList(s.Failovers, "Services with a failing cluster")
	s.Version = sanitize(s.Version)
	return s, err
}

// sanitizeList limits and sanitizes a proxy's texts. what names them in the plural.
func sanitizeList(texts []string, what string) []string {
	texts = phrase.Shorten(texts, maxProblems, "%d more "+what)
	for i := range texts {
		texts[i] = sanitize(texts[i])
	}
	return texts
}

func (a adminClient) ports(ctx context.Context) (ports []state.PortStatus, err error) {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	body, err := a.open(ctx, http.MethodGet, "/v1/ports")
	if err != nil {
		return nil, err
	}
	defer body.Close()
	// One at a time, because "{}," would take a hundred times its size.
	list := json.NewDecoder(io.LimitReader(body, maxReportBytes))
	for _, err = list.Token(); err == nil && list.More() && len(ports) < maxPorts; {
		ports = append(ports, state.PortStatus{})
		err = list.Decode(&ports[len(ports)-1])
	}
	if err != nil {
		return nil, fmt.Errorf("reading the ports of the proxy at %s: %w", a.socket, err)
	}
	return ports, nil
}

func (a adminClient) drain(ctx context.Context) error {
	var s state.ProxyStatus
	return a.call(ctx, adminTimeout, http.MethodPost, "/v1/drain", &s)
}

// EndKeepAlive makes the proxies whose sockets are in Dir close each connection
// after its next response. It skips those that do not respond.
func (c Config) EndKeepAlive(ctx context.Context) {
	all := sockets{c.Dir}
	for _, n := range all.list() {
		_ = adminClient{all.path(n)}.call(ctx, reportTimeout, http.MethodPost, "/v1/end-keep-alive", new(state.ProxyStatus))
	}
}

// listeners receives duplicates of the proxy's listeners.
func (a adminClient) listeners(timeout time.Duration) (_ []*net.TCPListener, err error) {
	conn, err := net.DialTimeout("unix", a.socket+listenersSuffix, timeout)
	if err != nil {
		return nil, fmt.Errorf("asking the proxy for its listeners: %w", err)
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(timeout)); err != nil {
		return nil, err
	}
	data := make([]byte, 1)
	oob := make([]byte, unix.CmsgSpace(4*maxListeners))
	n, oobn, flags, _, err := conn.(*net.UnixConn).ReadMsgUnix(data, oob)
	if err != nil {
		return nil, fmt.Errorf("reading the proxy's listeners from %s: %w", conn.RemoteAddr(), err)
	}
	var fds []int
	messages, err := unix.ParseSocketControlMessage(oob[:oobn])
	for _, m := range messages {
		if got, e := unix.ParseUnixRights(&m); e == nil {
			fds = append(fds, got...)
		}
	}
	var all []*net.TCPListener
	for _, fd := range fds {
		l, e := listenerOf(fd)
		if e != nil {
			err = errors.Join(err, e)
			continue
		}
		all = append(all, l)
	}
	if err == nil && (n != 1 || flags&unix.MSG_CTRUNC != 0 || int(data[0]) != len(all) || len(all) == 0) {
		err = fmt.Errorf("the proxy at %s passed %d listeners but announced %d", a.socket, len(all), data[0])
	}
	if err != nil {
		closeAll(all)
		return nil, err
	}
	// IPv4 first, in the order in which they were opened.
	slices.SortFunc(all, func(a, b *net.TCPListener) int {
		return a.Addr().(*net.TCPAddr).AddrPort().Compare(b.Addr().(*net.TCPAddr).AddrPort())
	})
	return all, nil
}

// listenerOf returns a listener for a descriptor, and closes the descriptor.
func listenerOf(fd int) (*net.TCPListener, error) {
	unix.CloseOnExec(fd)
	f := os.NewFile(uintptr(fd), "listener") // This preserves non-blocking mode.
	defer f.Close()
	l, err := net.FileListener(f)
	if err != nil {
		return nil, fmt.Errorf("the passed descriptor is not a listener: %w", err)
	}
	tcp, ok := l.(*net.TCPListener)
	if !ok {
		l.Close()
		return nil, fmt.Errorf("the passed listener at %s is not TCP", l.Addr())
	}
	return tcp, nil
}

// listenerFile duplicates a listener for another process. With
// TCPListener.File, starting that process would put the socket into blocking
// mode for all that share it.
func listenerFile(l *net.TCPListener) (*os.File, error) {
	raw, err := l.SyscallConn()
	if err != nil {
		return nil, err
	}
	dup := -1
	e := raw.Control(func(fd uintptr) { dup, err = unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0) })
	if e != nil || err != nil {
		return nil, errors.Join(e, err)
	}
	return os.NewFile(uintptr(dup), "listener"), nil
}

func closeAll(listeners []*net.TCPListener) {
	for _, l := range listeners {
		l.Close()
	}
}

// openProxyListeners opens a listener for each available IP family. They are on the
// loopback interface, because connections arrive only by the datapath's redirect.
func openProxyListeners(ctx context.Context) ([]*net.TCPListener, error) {
	var config net.ListenConfig
	config.SetMultipathTCP(false) // The datapath can redirect only to plain TCP listeners.
	v4, err := config.Listen(ctx, "tcp4", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("opening the proxy's listener: %w", err)
	}
	all := []*net.TCPListener{v4.(*net.TCPListener)}
	switch v6, err := config.Listen(ctx, "tcp6", "[::1]:0"); {
	case err == nil:
		all = append(all, v6.(*net.TCPListener))
	case errors.Is(err, unix.EAFNOSUPPORT), errors.Is(err, unix.EADDRNOTAVAIL): // This node has no IPv6.
	default:
		v4.Close()
		return nil, fmt.Errorf("opening the proxy's listener for IPv6: %w", err)
	}
	return all, nil
}
