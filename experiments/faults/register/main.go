// Command register is one of the three members of a replicated register, for campaigns to find bugs in. It runs in a
// quick guest:
//
//	register FILE SELF MEMBER MEMBER MEMBER
//
// The algorithm is that of Attiya, Bar-Noy and Dolev (JACM 42(1), 1995), for one writer whose values grow. A write
// stores its value on two members. A read takes the larger value of two members, and stores it on two before it
// returns. That is linearizable however late messages are, so no fault and no slow machine may break it.
//
// A member takes one command a line, from its console and from TCP port 7001:
//
//	write VALUE      answers "ok VALUE", or "error …" if the outcome is unknown
//	read             the same
//	plant BUG        switches on one of the bugs in member.go, or none
//	patience TIME    sets how long a member waits for the others
//	load STEPS GAP   writes and reads through all members, and prints STALE READ if the register goes back in time
//
// Members talk to each other on UDP port 7000.
package main

import (
	"errors"
	"fmt"
	"log"
	"net"
	"os"
	"slices"
)

const (
	memberPort = "7000"
	clientPort = "7001"
)

func main() {
	log.SetFlags(0)
	log.SetPrefix("register: ")
	if len(os.Args) != 3+members || !slices.Contains(os.Args[3:], os.Args[2]) {
		log.Fatal("usage: register FILE SELF MEMBER MEMBER MEMBER")
	}
	log.Fatal(run(os.Args[1], os.Args[2], os.Args[3:]))
}

func run(path, self string, names []string) error {
	disk, value, err := openFile(path)
	if err != nil {
		return err
	}
	conn, err := net.ListenPacket("udp4", ":"+memberPort)
	if err != nil {
		return err
	}
	listener, err := net.Listen("tcp4", ":"+clientPort)
	if err != nil {
		return err
	}
	var addresses [members]net.Addr
	var l load
	for i, name := range names {
		if addresses[i], err = net.ResolveUDPAddr("udp4", net.JoinHostPort(name, memberPort)); err != nil {
			return err
		}
		l.members[i] = &remote{name: name}
	}
	m := newMember(slices.Index(names, self), value, disk.save, func(to int, msg message) {
		_, _ = conn.WriteTo(msg.marshal(), addresses[to]) // the network may lose it, too
	})
	c := &commands{member: m, load: &l}

	failed := make(chan error, 3)
	go func() { failed <- receive(conn, m) }()
	go func() { failed <- c.accept(listener) }()
	go func() { failed <- errors.Join(c.serve(os.Stdin, os.Stdout), errors.New("the console has ended")) }()
	fmt.Println("register is ready")
	return <-failed
}

func receive(conn net.PacketConn, m *member) error {
	buffer := make([]byte, messageBytes+1)
	for {
		n, _, err := conn.ReadFrom(buffer)
		if err != nil {
			return err
		}
		if msg, valid := unmarshal(buffer[:n]); valid {
			m.receive(msg)
		}
	}
}
