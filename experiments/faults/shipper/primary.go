package main

// window is how far the primary may be ahead of the standby. It has that many records in memory.
const window = 4

// extent says that the records from a number on are in a segment.
type extent struct {
	segment
	from uint64
}

// primary writes the journal, and ships it. It copes with three mishaps, and answers all others with a snapshot, after
// which it starts afresh:
//
//  1. After a write error, it splits the journal, and continues in a second segment.
//  2. After the standby has missed a record, it expects more such requests, and opens a reader for the journal.
//  3. If the standby asks for records that are no longer in memory, it takes them from that reader.
//
// The planted bug is that a new reader knows only the first segment. One that is open learns of a split. So wrong
// records need all three mishaps in this order, and no snapshot between them.
type primary struct {
	segments [2]segment
	planted  bool
	send     func(message)
	logf     func(format string, args ...any)

	generation   uint64
	begun        bool   // the standby has the snapshot
	head, wanted uint64 // the next record to write, and to ship
	recent       [window]uint64
	journal      []extent
	reader       []extent // nil: none is open

	writing bool
	awaited uint64 // "wait" ends when the standby wants this record; 0: nobody waits
}

func newPrimary(segments [2]segment, planted bool, send func(message), logf func(string, ...any)) *primary {
	p := &primary{segments: segments, planted: planted, send: send, logf: logf}
	p.snapshot("it is the first")
	return p
}

func (p *primary) snapshot(because string) {
	p.generation, p.begun, p.wanted = p.generation+1, false, p.head
	p.journal, p.reader = []extent{{p.segments[0], p.head}}, nil
	p.logf("snapshot at record %d, because %s", p.head, because)
	p.logf("journal is now whole")
	p.logf("standby is now streaming")
}

func (p *primary) obey(command string) {
	switch command {
	case "write":
		p.writing = true
		p.logf("writing records from %d on", p.head)
	case "wait":
		p.awaited = p.head + 1
	default:
		p.logf("error: want write or wait")
	}
}

func (p *primary) tick() {
	switch {
	case !p.begun:
		p.send(message{Kind: snapshot, Generation: p.generation, Number: p.head})
	case p.head >= p.wanted+window: // a message may have been lost
		p.ship(p.wanted)
	case p.writing || p.wanted < p.awaited:
		p.append()
	}
}

func (p *primary) append() {
	number, value := p.head, valueOf(p.head)
	switch err := p.journal[len(p.journal)-1].write(number, value); {
	case err == nil:
		p.head, p.recent[number%window] = number+1, value
		p.ship(number)
	case len(p.journal) == len(p.segments):
		p.snapshot("the last segment has failed: " + err.Error())
	default:
		next := extent{p.segments[len(p.journal)], number}
		if p.journal = append(p.journal, next); p.reader != nil {
			p.reader = append(p.reader, next)
		}
		p.logf("journal is now split at record %d: %v", number, err)
	}
}

func (p *primary) receive(m message) {
	switch {
	case m.Kind == garbled:
		p.snapshot("a message was garbled")
	case m.Generation != p.generation:
	default:
		if m.Kind == gap && p.reader == nil {
			p.openReader()
			p.logf("standby is now lagging at record %d", m.Number)
		}
		again := m.Kind == gap || m.Number+window < min(p.head, p.wanted)
		p.begun, p.wanted = true, m.Number
		for number := m.Number; again && p.begun && number < p.head; number++ {
			p.ship(number)
		}
		if p.begun && p.awaited > 0 && p.wanted >= p.awaited {
			p.awaited = 0
			p.logf("ok caught up")
		}
	}
}

func (p *primary) openReader() {
	if p.reader = append([]extent{}, p.journal...); p.planted {
		p.reader = p.reader[:1]
	}
}

func (p *primary) ship(number uint64) {
	value := p.recent[number%window]
	if number+window < p.head {
		if p.reader == nil || number+slots <= p.head {
			p.snapshot("the standby is too far behind")
			return
		}
		in := p.reader[0]
		for _, e := range p.reader {
			if e.from <= number {
				in = e
			}
		}
		var err error
		if value, err = in.read(number); err != nil {
			p.snapshot("the journal cannot be read: " + err.Error())
			return
		}
	}
	p.send(message{Kind: record, Generation: p.generation, Number: number, Value: value})
}
