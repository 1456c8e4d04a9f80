// Command causeway-cni stands for the CNI plugin, which takes longer to build.
package main

import "fmt"

func main() { fmt.Println("plugin") }
