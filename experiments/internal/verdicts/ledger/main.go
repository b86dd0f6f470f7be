// Ledger is the program under test of package verdicts: a server that stores numbers, and its client. Each request
// names the way in which it is to be stored, so one checkpoint serves the correct program and all planted bugs.
//
//	ledger serve      the server
//	ledger await      waits for it
//	ledger load WAY   stores one number after the other, until the witness comes
//	ledger witness    ends the load, waits for the server, and prints what has happened as JSON
//	ledger audit      fails if an acknowledged number is missing, or if no load has run
package main

import (
	"errors"
	"fmt"
	"os"
	"strings"
)

const (
	port = ":7"
	// slots is how many numbers there are. They last for a minute or more.
	slots = 1024
)

func main() {
	var err error
	switch verb, way, _ := strings.Cut(strings.Join(os.Args[1:], " "), " "); verb {
	case "serve":
		err = serve()
	case "await":
		list()
	case "load":
		err = load(way)
	case "witness":
		err = witness()
	case "audit":
		err = audit()
	default:
		err = errors.New("unknown command")
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "ledger:", err)
		os.Exit(1)
	}
}
