// Command program prints a version and completions. It stands in for clustermesh,
// which is slow to build.
package main

import (
	"fmt"
	"os"
	"strings"
)

func main() {
	if strings.Join(os.Args[1:], " ") == "version" {
		fmt.Println("clustermesh v1.2.0-rc1 go linux/amd64")
		return
	}
	fmt.Println("#", os.Args[1:])
}
