package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/Shopify/toxiproxy/v2"
	"github.com/Shopify/toxiproxy/v2/toxics"
	"github.com/rs/zerolog"
)

// A network has a proxy for each worker and server pair.
type network struct {
	testbed *testbed
	proxies [][]*toxiproxy.Proxy // by slot and address
	addrs   []string
}

func newNetwork(t *testbed, slots int, addrs []string) *network {
	n := &network{testbed: t, addrs: addrs, proxies: make([][]*toxiproxy.Proxy, slots)}
	server := toxiproxy.NewServer(toxiproxy.NewMetricsContainer(nil), zerolog.Nop())
	for slot := range slots {
		for i, addr := range addrs {
			p := toxiproxy.NewProxy(server, fmt.Sprintf("%d-%d", slot, i), "127.0.0.1:0", addr)
			t.must(p.Start())
			t.Cleanup(p.Stop)
			n.proxies[slot] = append(n.proxies[slot], p)
		}
	}
	return n
}

// proxiesOf maps each server address to the address of slot's proxy for it.
func (n *network) proxiesOf(slot int) map[string]string {
	m := make(map[string]string)
	for i, addr := range n.addrs {
		m[addr] = n.proxies[slot][i].Listen
	}
	return m
}

// links selects the links between some workers and some servers.
type links struct {
	slots   []int
	servers []int // nil means all
}

// ofSlots returns all links of the given slots.
func ofSlots(slots []int) links { return links{slots: slots} }

// eachProxy calls f for the proxy of each link.
func (n *network) eachProxy(l links, f func(*toxiproxy.Proxy)) {
	for _, slot := range l.slots {
		for server, p := range n.proxies[slot] {
			if l.servers == nil || slices.Contains(l.servers, server) {
				f(p)
			}
		}
	}
}

// cut closes the links' connections and refuses new ones until reconnect.
func (n *network) cut(l links) { n.eachProxy(l, func(p *toxiproxy.Proxy) { p.Stop() }) }

// reconnect undoes cut.
func (n *network) reconnect(l links) {
	n.eachProxy(l, func(p *toxiproxy.Proxy) {
		if !p.Enabled {
			n.testbed.must(p.Start())
		}
	})
}

// The directions of a proxy's stream.
const (
	requests = "upstream"
	replies  = "downstream"
)

// slow adds latency in one direction.
func (n *network) slow(l links, direction string, by, jitter time.Duration) {
	n.add(l, "latency", direction, &toxics.LatencyToxic{
		Latency: by.Milliseconds(), Jitter: jitter.Milliseconds(),
	})
}

// blackhole drops all traffic in one direction, leaving connections open.
func (n *network) blackhole(l links, direction string) {
	n.add(l, "timeout", direction, new(toxics.TimeoutToxic))
}

// add adds a toxic to the links' proxies.
func (n *network) add(l links, kind, direction string, attributes any) {
	text, err := json.Marshal(map[string]any{
		"type": kind, "stream": direction, "attributes": attributes,
	})
	n.testbed.must(err)
	n.eachProxy(l, func(p *toxiproxy.Proxy) {
		_, err := p.Toxics.AddToxicJson(bytes.NewReader(text))
		n.testbed.must(err)
	})
}

// restore undoes slow and blackhole. It closes blackholed connections.
func (n *network) restore(l links) {
	n.eachProxy(l, func(p *toxiproxy.Proxy) { p.Toxics.ResetToxics(context.Background()) })
}
