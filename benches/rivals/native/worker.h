// SPDX-License-Identifier: Apache-2.0
// A worker for a system library. It mirrors `../src/replay.rs`, which has the protocol.
//
// Owns      the clock, and the validation of what is read.
// Holds     a wrong or missing value ends the process with an error.
// Never     chooses an operation.
#pragma once

#include <atomic>
#include <bit>
#include <chrono>
#include <cstdint>
#include <cstring>
#include <ctime>
#include <fstream>
#include <iostream>
#include <latch>
#include <memory>
#include <mutex>
#include <optional>
#include <span>
#include <string>
#include <thread>
#include <vector>

using Bytes = std::string_view;
using Clock = std::chrono::steady_clock;

constexpr size_t THREADS_MAX = 16;
constexpr size_t ID_BYTES = 8;
constexpr size_t LENGTH_AT = 12;
constexpr size_t HEADER_BYTES = 16;

enum Operation : uint8_t { GET, SCAN, ITERATE, FIRST, DISCARD_HISTORY, INSERT, UPDATE, READ_MODIFY_WRITE, DELETE };

struct Step {
    uint64_t id;
    uint32_t argument;
    Operation operation;
    bool is_timed;
    bool is_staged;
};
static_assert(sizeof(Step) == 16 && std::endian::native == std::endian::little);

struct Key {
    uint64_t words[2];
    explicit Key(uint64_t id) : words{__builtin_bswap64(id), __builtin_bswap64(id * 0x9e3779b97f4a7c15)} {}
    Bytes bytes() const { return {reinterpret_cast<const char*>(words), sizeof words}; }
};

// A write without a value is a deletion.
using Batch = std::vector<std::pair<Key, std::optional<std::string>>>;

inline int64_t cpu_ns() { return int64_t{std::clock()} * (1'000'000'000 / CLOCKS_PER_SEC); }

inline void require(bool condition, Bytes message) {
    if (condition) return;
    std::cerr << "rivals: " << message << std::endl;
    std::_Exit(1);
}

inline size_t stated_length(Bytes value) {
    require(value.size() >= HEADER_BYTES, "a short value");
    uint32_t length;
    std::memcpy(&length, &value[LENGTH_AT], sizeof length);
    return length;
}

template <class T>
std::vector<T> read_file(const char* name) {
    std::ifstream file(name, std::ios::binary | std::ios::ate);
    require(file.good(), "cannot open an input file");
    std::vector<T> items(file.tellg() / sizeof(T));
    file.seekg(0).read(reinterpret_cast<char*>(items.data()), items.size() * sizeof(T));
    require(file.good(), "cannot read an input file");
    return items;
}

template <class Store>
class Worker {
public:
    int main(int argc, char** argv) {
        if (argc == 2 && Bytes(argv[1]) == "settings") {
            std::cout << Store::settings() << std::endl;
            return 0;
        }
        require(argc == 3, "started by the comparison, with: worker NAME");
        for (std::string request; std::cin >> request;) {
            if (request == "open") {
                size_t cache_bytes;
                bool is_large;
                std::cin >> stride >> cache_bytes >> is_large;
                bodies = read_file<char>("bodies");
                store = std::make_unique<Store>(argv[2], cache_bytes, is_large);
            } else if (request == "run") {
                size_t threads;
                std::cin >> threads >> limit_ms >> is_thorough;
                run(threads);
            } else if (request == "compact") {
                store->compact();
            } else if (request == "cpu") {
                std::cout << last_cpu_ns << '\n';
            } else {
                require(request == "close", "unexpected request");
                const auto before = cpu_ns();
                store.reset();
                last_cpu_ns = cpu_ns() - before;
            }
            std::cout << "ok" << std::endl;
        }
        return 0;
    }

private:
    std::unique_ptr<Store> store;
    std::vector<char> bodies;
    size_t stride;
    int64_t limit_ms;
    int64_t last_cpu_ns;
    bool is_thorough;
    std::atomic<bool> is_over;

    void run(size_t count) {
        require(count <= THREADS_MAX, "too many threads");
        const auto trace = read_file<Step>("trace");
        const size_t length = trace.size() / count;
        std::vector<std::vector<int64_t>> results(count);
        std::vector<std::thread> threads;
        std::latch ready(count);
        std::once_flag once;
        Clock::time_point begin;
        is_over = false;
        const auto before = cpu_ns();
        for (size_t thread = 0; thread < count; thread++) {
            threads.emplace_back([&, thread] {
                ready.arrive_and_wait();
                std::call_once(once, [&] { begin = Clock::now(); });
                results[thread] = run_thread(thread, {&trace[thread * length], length}, begin);
            });
        }
        for (auto& thread : threads) thread.join();
        last_cpu_ns = cpu_ns() - before;
        for (const auto& numbers : results) {
            for (auto number : numbers) std::cout << number << ' ';
            std::cout << '\n';
        }
    }

    std::vector<int64_t> run_thread(size_t thread, std::span<const Step> steps, Clock::time_point begin) {
        using namespace std::chrono_literals;
        Batch batch;
        std::vector<Key> wanted;
        std::vector<int64_t> numbers;
        int64_t done = 0;
        int64_t rows = 0;
        for (const Step& step : steps) {
            const auto start = step.is_timed ? Clock::now() : begin;
            const Key key(step.id);
            const Operation operation = step.operation;
            if (operation == GET || operation == READ_MODIFY_WRITE) wanted.push_back(key);
            if (operation >= SCAN && operation <= FIRST) rows += scan(thread, key.bytes(), step);
            if (operation >= INSERT && operation < DELETE) batch.emplace_back(key, value_of(key, step.argument));
            if (operation == DELETE) batch.emplace_back(key, std::nullopt);
            if (!step.is_staged && !wanted.empty()) {
                store->get(thread, wanted, [&](Bytes key, Bytes value) { validate(key, value); });
                wanted.clear();
            }
            if (!step.is_staged && !batch.empty()) {
                store->commit(batch);
                batch.clear();
            }
            done++;
            if (!step.is_timed) continue;
            const auto now = Clock::now();
            numbers.push_back((now - start) / 1ns);
            if (now - begin >= limit_ms * 1ms || is_over) break;
        }
        is_over = true;
        numbers.insert(numbers.begin(), {done, rows, (Clock::now() - begin) / 1ns});
        return numbers;
    }

    int64_t scan(size_t thread, Bytes first, const Step& step) {
        const Key lowest(0);
        const Bytes from = step.operation == FIRST ? lowest.bytes() : first;
        int64_t rows = 0;
        std::string previous;
        store->scan(thread, from, step.argument, [&](Bytes key, Bytes value) {
            validate(key, value);
            require(rows > 0 || step.id == 0 || key == first, "a scan begins with a wrong key");
            if (is_thorough) {
                require(previous < key, "a scan is out of order");
                previous = key;
            }
            rows++;
        });
        require(rows > 0, "a scan is empty");
        return rows;
    }

    std::string value_of(const Key& key, uint32_t number) const {
        if (stride == 0) return {};
        std::string value(body(number));
        std::memcpy(&value[0], key.words, ID_BYTES);
        std::memcpy(&value[ID_BYTES], &number, sizeof number);
        return value;
    }

    void validate(Bytes key, Bytes value) const {
        if (stride == 0) return require(value.empty(), "a wrong value");
        require(value.size() == stated_length(value) && value.starts_with(key.substr(0, ID_BYTES)), "a wrong value");
        if (!is_thorough) return;
        uint32_t number;
        std::memcpy(&number, &value[ID_BYTES], sizeof number);
        require(value.ends_with(body(number).substr(LENGTH_AT)), "a wrong value");
    }

    Bytes body(uint32_t number) const {
        require(number * stride < bodies.size(), "a wrong body number");
        const Bytes padded(&bodies[number * stride], stride);
        return padded.substr(0, stated_length(padded));
    }
};
