//go:build linux && !client

package main

import _ "causeway/cmd/clustermesh/internal/kubeprobe"
