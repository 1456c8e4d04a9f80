package main

import (
	"io"
	"net"
	"os"
	"strings"
)

// forward relays the connections of an inherited listener to a host. It reads
// the address each time, because a node's can change.
func forward(hostsFile, port string) error {
	listener, err := net.FileListener(os.NewFile(3, "listener"))
	if err != nil {
		return err
	}
	for {
		client, err := listener.Accept()
		if err != nil {
			return err
		}
		entry, err := os.ReadFile(hostsFile)
		if err != nil {
			return err
		}
		address, _, _ := strings.Cut(string(entry), " ")
		go relay(client, net.JoinHostPort(address, port))
	}
}

// relay reports any failure by closing the client's connection.
func relay(client net.Conn, address string) {
	defer client.Close()
	server, err := net.Dial("tcp", address)
	if err != nil {
		return
	}

	go func() {
		defer server.Close()
		io.Copy(server, client)
	}()
	io.Copy(client, server)
}
