package main

import (
	"errors"
	"fmt"
	"io/fs"
	"math/big"
	"net"
	"os"
	"syscall"
)

// The store has a sector for each number, so no write touches another number, or needs the journal.
const store, sector = "/slots", 512

// writeFlags has the ways that write at all.
var writeFlags = map[string]int{
	"correct": syscall.O_DIRECT | syscall.O_DSYNC, "hasty": syscall.O_DIRECT | syscall.O_DSYNC,
	"careless": syscall.O_DIRECT | syscall.O_DSYNC, "fragile": syscall.O_DIRECT | syscall.O_DSYNC,
	"unflushed": syscall.O_DIRECT, "cached": 0,
}

func serve() error {
	if _, err := os.Stat(store); errors.Is(err, fs.ErrNotExist) {
		if err := os.WriteFile(store, make([]byte, slots*sector), 0o600); err != nil {
			return err
		}
		syscall.Sync()
	}
	mark, err := syscall.Mmap(-1, 0, sector, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_ANON|syscall.MAP_PRIVATE)
	if err != nil {
		return err
	}
	mark[0] = 1 // aligned, as O_DIRECT demands
	conn, err := net.ListenPacket("udp4", port)
	if err != nil {
		return err
	}
	var memory big.Int
	for request := make([]byte, 64); ; {
		size, client, err := conn.ReadFrom(request)
		if err != nil {
			return err
		}
		answer := func(what any) { _, _ = conn.WriteTo(fmt.Append(nil, what), client) } // or the client asks again
		var way string
		var n int
		_, _ = fmt.Sscan(string(request[:size]), &way, &n) // "list" has no number
		switch way {
		case "list":
			if all, err := stored(); err == nil {
				answer(all.Or(all, &memory))
			}
		case "memory":
			memory.SetBit(&memory, n, 1)
			answer(n)
		default:
			if err := write(mark, n, writeFlags[way]); err == nil || way == "careless" {
				answer(n)
			} else if way == "fragile" {
				answer(dying)
				return err
			}
		}
	}
}

func write(mark []byte, n, flags int) error {
	f, err := os.OpenFile(store, os.O_WRONLY|flags, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(mark, int64(n)*sector)
	return errors.Join(err, f.Close())
}

func stored() (*big.Int, error) {
	content, err := os.ReadFile(store)
	all := new(big.Int)
	for n := range len(content) / sector {
		all.SetBit(all, n, uint(content[n*sector]&1))
	}
	return all, err
}
