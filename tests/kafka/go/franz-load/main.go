// The producer of settings_table.py for franz-go: franz-load ADDRESS TOPIC SECONDS RATE [NAME=VALUE...]
package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func option(setting string) kgo.Opt {
	name, value, _ := strings.Cut(setting, "=")
	switch name {
	case "DisableIdempotentWrite":
		return kgo.DisableIdempotentWrite()
	case "MaxProduceRequestsInflightPerBroker":
		return kgo.MaxProduceRequestsInflightPerBroker(must(strconv.Atoi(value)))
	}
	panic("unknown setting " + name)
}

func main() {
	ctx := context.Background()
	seconds, rate := must(strconv.Atoi(os.Args[3])), must(strconv.Atoi(os.Args[4]))
	options := []kgo.Opt{kgo.SeedBrokers(os.Args[1]), kgo.DefaultProduceTopic(os.Args[2])}
	for _, setting := range os.Args[5:] {
		options = append(options, option(setting))
	}
	client := must(kgo.NewClient(options...))
	// This client compresses by default, so the values must differ.
	noise := make([]byte, 4_000_000)
	rand.Read(noise)
	must(client.ProduceSync(ctx, kgo.SliceRecord(noise[:1000])).First())

	var lock sync.Mutex
	var waits []time.Duration
	begin := time.Now()
	from, until := begin.Add(time.Second), begin.Add(time.Duration(1+seconds)*time.Second)
	for n := 0; time.Now().Before(until); n++ {
		record := kgo.SliceRecord(noise[n%4000*1000:][:1000])
		if rate > 0 {
			time.Sleep(time.Until(begin.Add(time.Duration(n) * time.Second / time.Duration(rate))))
			record.Key = fmt.Append(nil, n)
		}
		sent := time.Now()
		client.Produce(ctx, record, func(_ *kgo.Record, err error) {
			must(0, err)
			lock.Lock()
			defer lock.Unlock()
			if now := time.Now(); now.After(from) && now.Before(until) {
				waits = append(waits, now.Sub(sent))
			}
		})
	}
	lock.Lock()
	slices.Sort(waits)
	fmt.Println(len(waits), waits[len(waits)/2].Seconds())
}
