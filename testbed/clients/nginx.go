package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"causeway/internal/dev/testenv/port"
)

// nginxConf is the configuration template, in which DIR is nginx's directory. A
// graceful shutdown closes idle connections immediately.
const nginxConf = `
user root; worker_processes 1; daemon off; pid DIR/pid; error_log DIR/error.log;
events { worker_connections 1024; }
http {
	client_body_temp_path DIR/body; proxy_temp_path DIR/proxy; fastcgi_temp_path DIR/fastcgi; uwsgi_temp_path DIR/uwsgi; scgi_temp_path DIR/scgi;
	log_format seen escape=json '{"request":"$request","end":"$request_completion"}';
	access_log LOG;
	server_tokens off;
	%s
}
`

// runNginx starts nginx on an address. stop shuts it down gracefully, and must be
// called once.
func runNginx(server string, log func(io.Reader)) (address string, stop func() error, err error) {
	address, release, err := port.Hold()
	if err != nil {
		return "", nil, err
	}
	dir, err := os.MkdirTemp("", "causeway-nginx.")
	if err != nil {
		return "", nil, err
	}
	to := "off"
	if log != nil {
		to = "/dev/stdout seen"
	}
	conf := strings.NewReplacer("DIR", dir, "LOG", to, "ADDRESS", address).Replace(fmt.Sprintf(nginxConf, server))
	file := filepath.Join(dir, "nginx.conf")
	if err := os.WriteFile(file, []byte(conf), 0o600); err != nil {
		return "", nil, err
	}
	for _, size := range []int{13, 1 << 20, 5_000_000} {
		name := filepath.Join(dir, "give", strconv.Itoa(size))
		if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
			return "", nil, err
		}
		if err := os.WriteFile(name, content(size), 0o600); err != nil {
			return "", nil, err
		}
	}
	c := exec.Command("nginx", "-e", filepath.Join(dir, "error.log"), "-c", file)
	c.Stderr = os.Stderr
	out, err := c.StdoutPipe()
	if err != nil {
		return "", nil, err
	}
	if err := c.Start(); err != nil {
		return "", nil, err
	}
	logged := make(chan struct{})
	go func() {
		defer close(logged)
		if log != nil {
			log(out)
		}
		_, _ = io.Copy(io.Discard, out)
	}()
	return address, func() error {
		defer os.RemoveAll(dir)
		defer release()
		_ = c.Process.Signal(syscall.SIGQUIT)
		<-logged
		return c.Wait()
	}, listening(background, address)
}

// serveNginx serves files, with nginx's default upload limit.
func serveNginx(h2 bool) error {
	listen := "listen ADDRESS;"
	if h2 {
		listen = "listen ADDRESS http2;"
	}
	address, stop, err := runNginx(`server { `+listen+` root DIR; location /take { return 200 "taken"; } location /host { return 200 "$http_host"; } }`, func(r io.Reader) {
		for lines := bufio.NewScanner(r); lines.Scan(); {
			var e event
			if err := json.Unmarshal(lines.Bytes(), &e); err != nil || e.Request == "" { // a readiness probe
				continue
			}
			e.End = "answered"
			if strings.Contains(lines.Text(), `"end":""`) {
				e.End = "client left"
			}
			printJSON(e)
		}
	})
	if err != nil {
		return err
	}
	printJSON(event{Listening: []string{address}})
	<-inputEnded()
	return stop()
}

// runNginxClient sends requests through an nginx reverse proxy.
func runNginxClient(kind, address string, r request) error {
	how := ""
	if kind == "nginx-1.1" { // as documented for upstream keep-alive
		how = `proxy_http_version 1.1; proxy_set_header Connection "";`
	}
	own, stop, err := runNginx(`upstream shop { server `+address+`; keepalive 16; }
		server { listen ADDRESS; client_max_body_size 0; location / { proxy_pass http://shop; `+how+` } }`, nil)
	if err != nil {
		return err
	}
	c := newClient("go", "")
	r.all(func() clientResult { return askHTTP(c, own, r) })
	c.CloseIdleConnections()
	return stop()
}
