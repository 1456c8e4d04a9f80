// Package privileged lets the agent perform the socket operations for which the
// transit process lacks the capabilities: binding a port below 1024, raising
// buffers above net.core.rmem_max and wmem_max, and selecting BBR.
//
// The agent connects to a SOCK_SEQPACKET socket of the process. A request is a
// 2-byte port with one socket attached. Port 0 asks for large buffers instead of
// a bind, and a request of one byte for BBR. The response is a 2-byte errno. The
// agent does not trust the process.
package privileged

import "path/filepath"

// Socket returns the path of the process's socket in a node's transit directory.
func Socket(dir string) string { return filepath.Join(dir, "priv") }
