package main

import (
	"errors"
	"math/rand/v2"
	"sync"
	"time"
)

const members = 3

// bug is a mistake that can be planted in a member.
type bug string

// None of the bugs shows without a fault, and the fault has to come at the right moment.
const (
	none bug = "none"
	// A read does not store what it returns. It shows if a member is cut off during a write, and is back for the reads
	// that follow: one sees the unfinished write, and the next does not.
	noWriteBack bug = "no-write-back"
	// A member stores a value even if it has a larger one. It shows if a message is held up, and arrives between a
	// later write and the next read.
	overwrite bug = "overwrite"
	// A member confirms a value that its disk has refused. It shows if the disk fails during a write through that member.
	ignoreError bug = "ignore-error"
)

var bugs = []bug{none, noWriteBack, overwrite, ignoreError}

var errNoMajority = errors.New("no other member has answered")

// member has one copy of the register, and reads and writes for clients.
type member struct {
	index int
	save  func(value uint64) error // makes a value durable
	send  func(to int, m message)  // does not block

	disk  sync.Mutex // guards value, and is held while it is saved
	value uint64

	mu       sync.Mutex // guards the rest
	bug      bug
	patience time.Duration
	rounds   map[uint64]chan<- uint64 // that wait for an answer
}

func newMember(index int, value uint64, save func(uint64) error, send func(int, message)) *member {
	return &member{
		index: index, save: save, send: send, value: value,
		bug: none, patience: time.Second, rounds: map[uint64]chan<- uint64{},
	}
}

func (m *member) has(b bug) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.bug == b
}

func (m *member) write(value uint64) error {
	_, err := m.round(value)
	return err
}

func (m *member) read() (uint64, error) {
	value, err := m.round(0)
	if err != nil || m.has(noWriteBack) {
		return value, err
	}
	return value, m.write(value)
}

// round offers a value to this member and one other, and returns the larger of their values. It asks the next member
// first, and the last one only if there is no answer.
func (m *member) round(value uint64) (uint64, error) {
	own, err := m.offer(value)
	if err != nil {
		return 0, err
	}
	id, answers := rand.Uint64(), make(chan uint64, 1)
	m.mu.Lock()
	m.rounds[id] = answers
	patience := m.patience
	m.mu.Unlock()
	defer func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.rounds, id)
	}()
	for next := 1; next < members; next++ {
		m.send((m.index+next)%members, message{from: m.index, round: id, value: value})
		select {
		case other := <-answers:
			return max(own, other), nil
		case <-time.After(patience):
		}
	}
	return 0, errNoMajority
}

// offer stores a value if it is larger than the member's, and returns the member's value.
func (m *member) offer(value uint64) (uint64, error) {
	m.disk.Lock()
	defer m.disk.Unlock()
	if value > m.value || value != 0 && value < m.value && m.has(overwrite) {
		if err := m.save(value); err == nil {
			m.value = value
		} else if !m.has(ignoreError) {
			return 0, err
		}
	}
	return m.value, nil
}

func (m *member) receive(msg message) {
	if !msg.answer {
		if value, err := m.offer(msg.value); err == nil {
			m.send(msg.from, message{from: m.index, answer: true, round: msg.round, value: value})
		}
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	select {
	case m.rounds[msg.round] <- msg.value:
	default: // the round has ended, or has its answer
	}
}
