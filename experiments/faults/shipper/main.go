// Command shipper is the primary or the standby of a replicated journal, for "fermata campaign explore" to find a bug
// in. It runs in a quick guest:
//
//	shipper DIRECTORY primary PEER BUG
//	shipper DIRECTORY standby PEER
//
// The primary appends records to its journal, and streams them to UDP port 7000 of the standby, which stores them. The
// value of a record follows from its number, so the standby prints WRONG RECORD if it gets another. Timers only repeat
// messages, so no slow machine may break that.
//
// BUG is none or first-segment, which primary.go describes. The console of the primary takes these commands:
//
//	write   begins to write records, for good
//	wait    answers "ok caught up" when the standby has all records so far, and the next one
package main

import (
	"bufio"
	"errors"
	"log"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"
)

const (
	port = "7000"
	pace = 20 * time.Millisecond // between two records
)

func main() {
	log.SetFlags(0)
	log.SetOutput(os.Stdout)
	switch args := os.Args[1:]; {
	case len(args) == 4 && args[1] == "primary" && (args[3] == "none" || args[3] == "first-segment"):
		log.Fatal(runPrimary(args[0], args[2], args[3] != "none"))
	case len(args) == 3 && args[1] == "standby":
		log.Fatal(runStandby(args[0], args[2]))
	}
	log.Fatal("usage: shipper DIRECTORY primary PEER none|first-segment, or shipper DIRECTORY standby PEER")
}

func runPrimary(dir, peer string, planted bool) error {
	first, firstErr := createSegment(filepath.Join(dir, "first"))
	second, secondErr := createSegment(filepath.Join(dir, "second"))
	send, arrived, err := connect(peer)
	if err := errors.Join(firstErr, secondErr, err); err != nil {
		return err
	}
	p := newPrimary([2]segment{first, second}, planted, send, log.Printf)
	commands, ticks := make(chan string), time.Tick(pace)
	go func() {
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
			commands <- strings.TrimSpace(lines.Text())
		}
	}()
	log.Print("shipper is ready")
	for {
		select {
		case <-ticks:
			p.tick()
		case m := <-arrived:
			p.receive(m)
		case command := <-commands:
			p.obey(command)
		}
	}
}

func runStandby(dir, peer string) error {
	copied, copyErr := createSegment(filepath.Join(dir, "copy"))
	send, arrived, err := connect(peer)
	if err := errors.Join(copyErr, err); err != nil {
		return err
	}
	s := &standby{copied: copied, send: send, logf: log.Printf}
	log.Print("shipper is ready")
	for {
		s.receive(<-arrived)
	}
}

// connect returns both directions of the link to the peer. It ends the program if the socket fails.
func connect(peer string) (send func(message), arrived <-chan message, _ error) {
	to, err := net.ResolveUDPAddr("udp4", net.JoinHostPort(peer, port))
	if err != nil {
		return nil, nil, err
	}
	conn, err := net.ListenPacket("udp4", ":"+port)
	if err != nil {
		return nil, nil, err
	}
	messages := make(chan message)
	go func() {
		for buffer := make([]byte, 512); ; {
			n, _, err := conn.ReadFrom(buffer)
			if err != nil {
				log.Fatal(err)
			}
			messages <- unmarshal(buffer[:n])
		}
	}()
	return func(m message) { _, _ = conn.WriteTo(m.marshal(), to) }, messages, nil // the network may lose it, too
}
