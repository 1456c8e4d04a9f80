//go:build linux && !client

package main

import _ "causeway/internal/kubeprobe"
