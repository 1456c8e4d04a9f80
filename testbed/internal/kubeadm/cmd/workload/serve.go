package main

import (
	"cmp"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"

	"causeway/testbed/internal/connload"
)

func porter() error {
	return http.ListenAndServe(":8080", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, os.Getenv("SERVE_PORT_8080"))
	}))
}

// serve tells clients who responded, and which address it saw. The path /bulk
// has a megabyte instead. With $BROKEN, only that and /ready succeed. With
// $ACCESS_LOG, it prints the other requests. It stops at once on SIGTERM.
func serve(address string) error {
	// With several addresses, an unbound socket may reply from the wrong one.
	packets, err := net.ListenPacket("udp", os.Getenv("POD_IP")+address)
	if err != nil {
		return err
	}

	mux := http.NewServeMux()
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		if os.Getenv("ACCESS_LOG") != "" {
			fmt.Println(r.Method, r.URL.Path, "from", r.RemoteAddr)
		}

		io.Copy(io.Discard, r.Body)
		w.Header().Set(connload.ServerHeader, serverName())
		if os.Getenv("BROKEN") != "" {
			w.WriteHeader(http.StatusInternalServerError)
		}
		w.Write(greeting(r.RemoteAddr))
	})
	mux.HandleFunc("/bulk", func(w http.ResponseWriter, _ *http.Request) {
		w.Write(make([]byte, 1<<20))
	})

	mux.HandleFunc("/ready", func(http.ResponseWriter, *http.Request) {})

	var labels datagramLabels
	mux.Handle("/datagrams", &labels)

	failed := make(chan error, 2)
	go func() { failed <- serveUDP(packets, &labels) }()
	go func() { failed <- http.ListenAndServe(address, mux) }()
	return <-failed
}

func serveUDP(packets net.PacketConn, labels *datagramLabels) error {
	buffer := make([]byte, 1500)
	for {
		size, client, err := packets.ReadFrom(buffer)
		if err != nil {
			return err
		}
		labels.record(string(buffer[:size]))
		packets.WriteTo(greeting(client.String()), client)
	}
}

func greeting(client string) []byte {
	ip, _, _ := net.SplitHostPort(client)
	return []byte(serverName() + " " + ip)
}

func serverName() string {
	return cmp.Or(os.Getenv("NAME"), os.Getenv("HOSTNAME"))
}

// webhook gives objects the label "caller", with the API server's address as the
// webhook sees it. $TLS_PEM has its certificate and key.
func webhook() error {
	pem := []byte(os.Getenv("TLS_PEM"))
	certificate, err := tls.X509KeyPair(pem, pem)
	if err != nil {
		return err
	}
	listener, err := tls.Listen("tcp", ":8443", &tls.Config{Certificates: []tls.Certificate{certificate}})
	if err != nil {
		return err
	}
	return http.Serve(listener, http.HandlerFunc(admit))
}

func admit(w http.ResponseWriter, r *http.Request) {
	var review struct{ Request struct{ UID string } }
	if err := json.NewDecoder(r.Body).Decode(&review); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	// Each review must test the network with a new connection.
	w.Header().Set("Connection", "close")
	w.Header().Set("Content-Type", "application/json")

	caller, _, _ := net.SplitHostPort(r.RemoteAddr)
	patch := []byte(`[{"op": "add", "path": "/metadata/labels", "value": {"caller": "` + caller + `"}}]`)
	json.NewEncoder(w).Encode(map[string]any{
		"apiVersion": "admission.k8s.io/v1",
		"kind":       "AdmissionReview",
		"response":   map[string]any{"uid": review.Request.UID, "allowed": true, "patchType": "JSONPatch", "patch": patch},
	})
}
