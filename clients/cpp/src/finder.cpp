#include "finder.hpp"

#include <algorithm>
#include <utility>

#include "failures.hpp"

namespace oms::detail {
namespace {

/// Covers dialling, TLS, checking a password, and the 2 seconds for which a node awaits an election.
constexpr Duration hello_time{10'000};
constexpr Duration probe_wait{1'000};
constexpr Duration probe_time = probe_wait + Duration{3'000};
/// Leaves room for the first probe of every host to end.
constexpr Duration survey_time = probe_time + Duration{1'000};

}  // namespace

std::exception_ptr error_of(const Trouble& trouble) {
    if (!trouble.class_name.empty()) return failure(trouble);
    return failure(static_cast<Code>(trouble.code), trouble.reason, trouble.next_step, trouble.field.value_or(""));
}

/// The exchange of HELLO and WELCOME. Its callback may destroy it.
class Finder::Greeting final : public Stream::Receiver {
public:
    Greeting(Finder& finder, Address address, wire::Hello hello, std::function<void(Greeted)> done)
        : loop_(finder.loop_), address_(std::move(address)), done_(std::move(done)), probes_(hello.probe_ms) {
        hello.magic = "OMS";
        hello.versions = {wire::protocol_version};
        hello.software = "openmessaging-cpp " + std::string(AccessPoint::version());
        hello.client = finder.settings_.born_host;
        Output output;
        output.add(wire::FrameKind::hello, 1, {wire::Blob::of(wire::encode(hello))});
        stream_ = loop_.dial(address_, finder.tls_, output.take(), *this);
        timer_ = loop_.at(Clock::now() + (probes_ ? probe_time : hello_time), [this] { on_end("it does not answer"); });
    }
    ~Greeting() { loop_.cancel(timer_); }

    void on_frame(const Frame& frame) override {
        if (frame.kind == wire::FrameKind::error) return end({.trouble = wire::decode<Trouble>(frame.body)});
        if (frame.kind != wire::FrameKind::welcome) return on_end("it did not answer HELLO with WELCOME");
        auto welcome = wire::decode<wire::Welcome>(frame.body);
        constexpr std::int64_t far = std::int64_t{1} << 62;
        const bool usable = welcome.heartbeat_ms > 0 && welcome.max_frame_bytes > 0 && welcome.max_body_bytes > 0 &&
                            welcome.now_ms >= 0 && welcome.now_ms <= far;
        // A node that does not serve has no limits to tell a probe.
        if (welcome.version != wire::protocol_version || !(usable || probes_) ||
            (welcome.cluster && welcome.cluster->term > far)) {
            return on_end("its WELCOME has an impossible version, heartbeat, limit, time or term");
        }
        end({.stream = std::move(stream_), .welcome = std::move(welcome)});
    }

    void on_written() override { reached_ = true; }

    void on_end(const std::string& reason) override {
        end({.trouble = {.reason =
                             reason + (reached_ ? " (is it the native port, and do both sides agree on TLS?)" : "")}});
    }

private:
    void end(Greeted greeted) {
        loop_.cancel(timer_);
        stream_.reset();
        greeted.address = address_;
        std::exchange(done_, nullptr)(std::move(greeted));
    }

    Loop& loop_;
    Address address_;
    std::function<void(Greeted)> done_;
    bool probes_;
    std::unique_ptr<Stream> stream_;
    Loop::Timer timer_;
    bool reached_ = false;
};

/// The probing of all addresses, again and again, until the verdict is final or time is up. Its callback may destroy
/// it.
class Finder::Survey {
public:
    Survey(Finder& finder, std::int64_t term, std::function<void(Judge::Verdict)> done)
        : finder_(finder), term_(term), done_(std::move(done)) {
        probe_new_addresses();
        timer_ = finder_.loop_.at(Clock::now() + survey_time, [this] { conclude(true); });
    }
    ~Survey() {
        finder_.loop_.cancel(timer_);
        for (const auto& prober : probers_) finder_.loop_.cancel(prober.second.pause);
    }

private:
    struct Prober {
        std::unique_ptr<Greeting> greeting;
        Loop::Timer pause;
    };

    void probe_new_addresses() {
        for (const auto& address : finder_.judge_.addresses()) {
            if (!probers_.contains(address)) probe(address, {});
        }
    }

    void probe(const Address& address, Duration wait) {
        probers_[address].greeting = std::make_unique<Greeting>(finder_, address, wire::Hello{.probe_ms = wait.count()},
                                                                [this](const Greeted& greeted) { take(greeted); });
    }

    void take(const Greeted& greeted) {
        const auto& view = greeted.welcome.cluster;
        probes_[greeted.address] = {view, greeted.stream ? std::nullopt : std::optional(greeted.trouble)};
        // A node that does not serve holds the next probe until there is news.
        const Duration pause{view && !view->serving ? 20 : 250};
        probers_[greeted.address].pause =
            finder_.loop_.at(Clock::now() + pause, [this, address = greeted.address] { probe(address, probe_wait); });
        conclude(false);
    }

    void conclude(bool time_is_up) {
        auto verdict = finder_.judge_.conclude(probes_, term_);
        if (!verdict.is_final && !time_is_up) return probe_new_addresses();
        std::exchange(done_, nullptr)(std::move(verdict));
    }

    Finder& finder_;
    std::int64_t term_;
    std::function<void(Judge::Verdict)> done_;
    std::map<Address, Prober> probers_;
    Judge::Probes probes_;
    Loop::Timer timer_;
};

Finder::Finder(Loop& loop, const Settings& settings, std::string channel)
    : loop_(loop), settings_(settings), judge_(settings.hosts), channel_(std::move(channel)) {}

Finder::~Finder() = default;

void Finder::cancel() {
    greeting_.reset();
    survey_.reset();
}

void Finder::find(std::string key, std::function<void(Greeted)> done) {
    cancel();
    key_ = std::move(key);
    done_ = std::move(done);
    for (const auto& host : settings_.hosts) {
        if (const auto refusal = exposure(host)) std::rethrow_exception(error_of(*refusal));
    }
    // The files are read each time, since certificates are renewed.
    if (settings_.tls) tls_ = load_tls(*settings_.tls);
    auto addresses = judge_.addresses();
    if (addresses.size() > 1) return join_leader();
    join(std::move(addresses), {}, false);
}

void Finder::seek_successor(std::function<void(const Address&)> found) {
    survey(term_ + 1, [found = std::move(found)](const Judge::Verdict& verdict) {
        if (!verdict.found.empty()) found(verdict.found.front());
    });
}

void Finder::survey(std::int64_t term, std::function<void(Judge::Verdict)> done) {
    survey_ = std::make_unique<Survey>(*this, term, [this, done = std::move(done)](Judge::Verdict verdict) {
        survey_.reset();
        done(std::move(verdict));
    });
}

void Finder::join_leader() {
    survey(term_, [this](Judge::Verdict verdict) { join(std::move(verdict.found), std::move(verdict.trouble), true); });
}

std::optional<Trouble> Finder::exposure(const Address& address) const {
    if (key_.empty() || settings_.tls || is_loopback(address.host)) return std::nullopt;
    const bool configured = std::any_of(settings_.hosts.begin(), settings_.hosts.end(),
                                        [&](const Address& host) { return host.host == address.host; });
    if (configured && settings_.allow_cleartext) return std::nullopt;
    return Trouble{.code = static_cast<int>(Code::bad_parameter),
                   .reason = "the key would go to " + address.text() + " unencrypted",
                   .next_step = configured ? "Turn TLS on, or set ALLOW_CLEARTEXT in a network that you trust"
                                           : "Turn TLS on, or name all nodes in the URL",
                   .field = "TLS"};
}

void Finder::join(std::vector<Address> addresses, Trouble trouble, bool surveyed) {
    if (addresses.empty()) {
        if (!surveyed && is_not_leader(trouble)) return join_leader();
        return std::exchange(done_, nullptr)({.trouble = std::move(trouble)});
    }
    const auto address = addresses.front();
    addresses.erase(addresses.begin());
    if (auto refusal = exposure(address)) return join(std::move(addresses), std::move(*refusal), surveyed);
    wire::Hello hello{.account = settings_.account, .key = key_, .region = settings_.region, .channel = channel_};
    greeting_ =
        std::make_unique<Greeting>(*this, address, std::move(hello), [this, addresses, surveyed](Greeted greeted) {
            greeting_.reset();
            const auto& view = greeted.welcome.cluster;
            if (const auto why = greeted.stream ? judge_.objection(view) : ""; !why.empty()) {
                greeted.stream.reset();
                greeted.trouble.reason = "a stranger answers: " + why;
            }
            if (!greeted.stream) {
                if (greeted.trouble.code == 0) greeted.trouble.reason.insert(0, greeted.address.text() + ": ");
                return join(addresses, std::move(greeted.trouble), surveyed);
            }
            if (view) {
                judge_.learn(*view);
                term_ = view->term;
            }
            std::exchange(done_, nullptr)(std::move(greeted));
        });
}

}  // namespace oms::detail
