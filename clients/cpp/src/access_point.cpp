#include "openmessaging/access_point.hpp"

#include <utility>

#include "handle.hpp"
#include "openmessaging/producer.hpp"
#include "session.hpp"

namespace oms {
namespace {

/// A reference of its own, since a listener may destroy the access point while it closes.
std::shared_ptr<detail::Session> session_in(const std::shared_ptr<detail::Client>& client) {
    return std::static_pointer_cast<detail::Session>(client);
}

}  // namespace

std::shared_ptr<detail::Client> detail::Client::of(const AccessPoint& access_point) {
    if (!access_point.client_) {
        fail(Code::service_not_available, "the access point was moved from", "Use the one that it was moved to", {},
             Kind::closed);
    }
    return access_point.client_;
}

AccessPoint::AccessPoint(std::string_view url, AccessPointOptions options)
    : client_(detail::Session::open(url, std::move(options))) {
    // It costs no thread and no request. As the first member it stops last, so listeners can send during `close`.
    producer_ = std::make_shared<Producer>(*this, ProducerOptions{.producer_id = "default"});
}

AccessPoint::AccessPoint(AccessPoint&&) noexcept = default;

AccessPoint& AccessPoint::operator=(AccessPoint&& other) noexcept {
    if (this != &other) {
        close();
        client_ = std::move(other.client_);
        producer_ = std::move(other.producer_);
    }
    return *this;
}

AccessPoint::~AccessPoint() { close(); }

void AccessPoint::close() noexcept {
    if (client_) session_in(client_)->close();
}

bool AccessPoint::connected() const { return client_ && !client_->outage(); }

void AccessPoint::ping(const Wait& wait) const {
    const auto client = detail::Client::of(*this);
    client->call(wire::op::ListNamespaces{}, client->deadline(wait));
}

SendResult AccessPoint::send(const Message& message, const Wait& wait) {
    return detail::state_of(producer_).send(message, wait);
}

KeyValue AccessPoint::attributes() const { return session_in(detail::Client::of(*this))->attributes(); }

std::set<std::string> AccessPoint::capabilities() const {
    return session_in(detail::Client::of(*this))->capabilities();
}

std::size_t AccessPoint::max_body_bytes() const { return detail::Client::of(*this)->max_body_bytes(); }

std::string_view AccessPoint::version() noexcept { return "0.6.0-dev"; }

}  // namespace oms
